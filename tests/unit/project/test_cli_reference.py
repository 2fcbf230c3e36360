"""The generated CLI reference matches the commands' help."""

import re

from docs.cli_reference import PAGE, render_page


def comparable_lines(page):
    """Return a page's lines without the brackets in usage lines, which the supported Click versions place differently."""
    return [re.sub(r"[][]", "", line) if line.startswith("Usage: ") else line for line in page.splitlines()]


def test_cli_reference_matches_the_help_of_the_commands():
    assert comparable_lines(PAGE.read_text("utf-8")) == comparable_lines(render_page()), "run `make cli-reference`"


def test_cli_reference_includes_nested_commands_and_omits_hidden_options():
    page = render_page()
    assert "\n#### stackd cluster ca user\n" in page
    assert "--with-registry-auth" not in page

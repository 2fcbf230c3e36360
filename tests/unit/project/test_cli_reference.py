"""The generated CLI reference matches the commands' help."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


@pytest.fixture(scope="module")
def generated(tmp_path_factory):
    """Generate the page in a new process, because Click caches each command's help option from the first test that uses it."""
    page = tmp_path_factory.mktemp("reference") / "cli.md"
    subprocess.run([sys.executable, "-m", "docs.cli_reference", page], cwd=ROOT, check=True)
    return page.read_text("utf-8")


def comparable_lines(page):
    """Return a page's lines without the brackets in usage lines, which the supported Click versions place differently."""
    return [re.sub(r"[][]", "", line) if line.startswith("Usage: ") else line for line in page.splitlines()]


def test_cli_reference_matches_the_help_of_the_commands(generated):
    committed = (ROOT / "docs/reference/cli.md").read_text("utf-8")
    assert comparable_lines(committed) == comparable_lines(generated), "run `make cli-reference`"


def test_cli_reference_includes_nested_commands_and_omits_hidden_options(generated):
    assert "\n#### stackd cluster ca user\n" in generated
    assert "--with-registry-auth" not in generated


def test_cli_reference_explains_a_shared_option_once_and_keeps_one_that_differs(generated):
    sync = generated.partition("### stackd sync\n")[2].partition("###")[0]
    assert "Shared: --timeout, --output, --host, --context\n" in sync
    assert generated.count("Daemon address:") == 1
    assert "Socket of the local daemon" in generated

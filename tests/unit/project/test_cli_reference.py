"""The generated CLI reference matches the commands' help."""

import re
import subprocess
import sys
from pathlib import Path

import click
import pytest

from stackd.cli.main import cli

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


def section(page, path):
    return page.partition(f"### stackd {path}\n")[2].partition("\n##")[0]


def test_cli_reference_explains_a_shared_option_once_and_keeps_one_that_differs(generated):
    assert "Shared: --yes, --timeout, --output, --host, --context\n" in section(generated, "sync")
    assert generated.count("Daemon address:") == 1
    assert generated.count("Socket of the local daemon") == 1
    assert "--host (local)" in section(generated, "cluster join")
    assert "--output [table|json|github|sarif]" in section(generated, "validate")


def test_cli_reference_links_to_a_related_command_for_the_options_that_it_describes(generated):
    assert "[`service create`](#stackd-service-create)" in section(generated, "service update")
    assert "Health check command." in section(generated, "service create")
    assert "Health check command." not in section(generated, "service update")


def visible_commands(group, prefix=""):
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if not command.hidden:
            yield prefix + name, command
            if isinstance(command, click.Group):
                yield from visible_commands(command, f"{prefix}{name} ")


def test_cli_reference_names_every_option_in_the_section_of_its_command(generated):
    missing = []
    for path, command in visible_commands(cli):
        named = re.findall(r"--[\w-]+", section(generated, path))
        options = [option for option in command.params if isinstance(option, click.Option) and not option.hidden]
        missing += [(path, option.opts) for option in options if not set(option.opts) & set(named)]
    assert missing == []

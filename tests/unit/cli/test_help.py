"""Tests of the command list in `stackd --help`."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from unittest import mock

import click

from stackd.base.errors import Unavailable
from stackd.cli.main import SECTIONS, cli
from tests.support.fakes.cli_runner import CliRunner


def test_help_fits_40_lines_and_says_how_to_list_the_other_commands(stackd: CliRunner) -> None:
    lines = stackd("--help").out.splitlines()
    assert len(lines) <= 40
    assert {"--help-all", "apply", "rollback", "status", "sync"} <= {line.split()[0] for line in lines if line}


def test_help_all_lists_every_command_under_exactly_one_heading(stackd: CliRunner) -> None:
    blocks = [block.splitlines() for block in stackd("--help-all").out.split("\n\n")]
    sections = {lines[0].removesuffix(":"): lines[1:] for lines in blocks if lines[0].removesuffix(":") in SECTIONS}
    assert list(sections) == list(SECTIONS)
    listed = [line.split()[0] for lines in sections.values() for line in lines]
    assert sorted(listed) == sorted({*cli.list_commands(click.Context(cli)), *cli.commands})


def test_help_summary_of_each_command_matches_its_docstring() -> None:
    for entries in SECTIONS.values():
        for entry in entries:
            command = cli.get_command(click.Context(cli), entry.name)
            assert command is not None
            assert entry.summary == command.get_short_help_str(limit=200), entry.name


def test_help_imports_no_command_modules() -> None:
    script = """
import sys
from stackd.base.errors import Unavailable
from stackd.cli.core.groups import find_command
from stackd.cli.main import cli
cli.main(["--help"], standalone_mode=False)
print([name for name in sys.modules if name.startswith("stackd.cli.commands")])
"""
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=60, check=True)
    assert result.stdout.splitlines()[-1] == "[]"


def test_help_and_status_without_a_cluster_name_the_first_steps_in_the_order_of_the_readme(stackd: CliRunner, tmp_path) -> None:
    stackd.environment = {"HOME": str(tmp_path), "XDG_DATA_HOME": str(tmp_path)}
    stackd.control.failure = Unavailable("api.no_daemon", "no daemon answers")
    pages = [(Path(__file__).parents[3] / name).read_text() for name in ("README.md", "docs/README.md")]
    with mock.patch("os.path.isdir", return_value=False):  # this machine may have a node
        said = stackd("status").err
    for text in (*pages, stackd("--help").out, " ".join(said.split())):
        assert text.index("cluster init --server") < text.index("launch --server")

"""Control characters from the cluster must not reach the terminal."""

from __future__ import annotations

import json

import click
import pytest

from stackd.cli.core.output import escaped_output, raw_stream
from stackd.cli.render.formats import table
from tests.support.fakes.cli_runner import CliRunner
from tests.support.fakes.control_service import a_problem, a_status


@pytest.mark.parametrize("control", ["\x1b]0;title\x07", "\x9b2J", "\rok", "\x08", "\u202e"])
def test_status_escapes_control_characters_in_text_and_preserves_their_value_in_json(stackd: CliRunner, control: str) -> None:
    stackd.control.state = a_status(problems=(a_problem(what=f"a{control}b"),))
    text, document = stackd("status").out, stackd("status", "-o", "json").out
    assert f"a\\u{ord(control[0]):04x}" in text
    assert control not in text + document
    assert json.loads(document)["problems"][0]["what"] == f"a{control}b"


def test_raw_output_stream_does_not_escape_control_characters(capsys: pytest.CaptureFixture[str]) -> None:
    with escaped_output():
        click.echo("\x07", file=raw_stream())
        click.echo("\x07", err=True)
    assert tuple(capsys.readouterr()) == ("\x07\n", "\\u0007\n")


def test_table_cell_with_a_line_ending_stays_in_its_row() -> None:
    assert table(("NAME",), [("a\nb",)]) == "NAME\na b"

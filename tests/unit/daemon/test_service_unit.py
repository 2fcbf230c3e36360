"""Tests of the systemd unit: the daemon is restarted, and its tasks outlive it."""

from __future__ import annotations

import configparser
from pathlib import Path

import stackd
from stackd.cli.main import cli

UNIT = Path(stackd.__file__).parents[1] / "packaging/stackd.service"


def test_systemd_unit_restarts_the_daemon_and_kills_only_its_main_process() -> None:
    unit = configparser.ConfigParser(strict=True, interpolation=None)
    unit.optionxform = str  # type: ignore[method-assign, assignment]
    unit.read_string(UNIT.read_text())
    service = dict(unit["Service"])
    assert (service["Restart"], service["KillMode"], service["Delegate"]) == ("always", "process", "yes")
    assert int(service["LimitNOFILE"]) >= 4096


def test_systemd_unit_has_a_valid_command_line() -> None:
    (line,) = (line for line in UNIT.read_text().splitlines() if line.startswith("ExecStart="))
    name, *arguments, more = line.partition("stackd ")[2].split()
    command = cli.get_command(cli.make_context("stackd", [], resilient_parsing=True), name)
    assert command is not None
    command.make_context(name, arguments, resilient_parsing=False)
    assert more == "$STACKD_OPTIONS"  # without braces, systemd splits it into words, and drops it if unset

"""Provides the `stackd` fixture, which runs CLI commands in-process."""

from __future__ import annotations

import pytest

from tests.support.fakes.cli_runner import CliRunner


@pytest.fixture
def stackd(capsys: pytest.CaptureFixture[str]) -> CliRunner:
    def read() -> tuple[str, str]:
        captured = capsys.readouterr()
        return captured.out, captured.err

    return CliRunner(read)

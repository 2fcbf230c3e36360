"""Tests that `stackd import` gives a hint and writes nothing if Docker can't be queried."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.fakes.cli_runner import CliRunner


@pytest.fixture
def docker(stackd: CliRunner, tmp_path: Path) -> Path:
    """Return the path for a fake `docker` command, in an otherwise empty $PATH."""
    stackd.environment["PATH"] = str(tmp_path / "bin")
    (tmp_path / "bin").mkdir()
    return tmp_path / "bin" / "docker"


def test_import_fails_without_a_docker_command(stackd: CliRunner, docker: Path, tmp_path: Path) -> None:
    ended = stackd("import", "swarm", "--to", str(tmp_path / "stacks"))
    assert ended.code == 1
    assert "error[cli.docker.missing]" in ended.err
    assert not (tmp_path / "stacks").exists()


def test_import_shows_the_docker_error_message_with_a_hint(stackd: CliRunner, docker: Path, tmp_path: Path) -> None:
    docker.write_text("#!/bin/sh\necho 'This node is not a swarm manager.' >&2\nexit 1\n")
    docker.chmod(0o755)
    ended = stackd("import", "swarm", "--to", str(tmp_path / "stacks"))
    assert ended.code == 1
    assert "error[cli.docker.failed]: This node is not a swarm manager." in ended.err
    assert "run this on a Swarm manager" in ended.err


def test_import_succeeds_when_there_is_nothing_to_import(stackd: CliRunner, docker: Path, tmp_path: Path) -> None:
    docker.write_text("#!/bin/sh\nexit 0\n")
    docker.chmod(0o755)
    ended = stackd("import", "compose", "--to", str(tmp_path / "stacks"))
    assert (ended.code, ended.out) == (0, "")
    assert "There is nothing to import." in ended.err

"""`import` says what to do where Docker can't be asked, and writes nothing then."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.fakes.cli_runner import Stackd


@pytest.fixture
def docker(stackd: Stackd, tmp_path: Path) -> Path:
    """Where a `docker` command would lie."""
    stackd.environment["PATH"] = str(tmp_path / "bin")
    (tmp_path / "bin").mkdir()
    return tmp_path / "bin" / "docker"


def test_without_a_docker_command_it_says_where_to_type_it(stackd: Stackd, docker: Path, tmp_path: Path) -> None:
    ended = stackd("import", "swarm", "--to", str(tmp_path / "stacks"))
    assert ended.code == 1
    assert "error[cli.docker.missing]" in ended.err
    assert not (tmp_path / "stacks").exists()


def test_docker_refuses_in_its_own_words(stackd: Stackd, docker: Path, tmp_path: Path) -> None:
    docker.write_text("#!/bin/sh\necho 'This node is not a swarm manager.' >&2\nexit 1\n")
    docker.chmod(0o755)
    ended = stackd("import", "swarm", "--to", str(tmp_path / "stacks"))
    assert ended.code == 1
    assert "error[cli.docker.failed]: This node is not a swarm manager." in ended.err
    assert "type this on a manager" in ended.err


def test_an_engine_with_nothing_to_import_is_no_error(stackd: Stackd, docker: Path, tmp_path: Path) -> None:
    docker.write_text("#!/bin/sh\nexit 0\n")
    docker.chmod(0o755)
    ended = stackd("import", "compose", "--to", str(tmp_path / "stacks"))
    assert (ended.code, ended.out) == (0, "")
    assert "There is nothing to import." in ended.err

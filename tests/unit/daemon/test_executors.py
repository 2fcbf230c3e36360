"""Tests of executor selection."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from stackd.agent.executor.docker import DockerExecutor
from stackd.agent.executor.process import ProcessExecutor
from stackd.base.errors import Refused
from stackd.base.ids import NodeId
from stackd.daemon import executors
from stackd.daemon.executors import build_executor, choose_executor, docker_address_of, docker_host, executor_warnings
from stackd.daemon.options import UpOptions
from stackd.daemon.state.identity import Identity
from tests.support.fakes.docker_engine import fake_engine


def options(tmp_path: Path, executor: str = "auto", docker_host: str = "") -> UpOptions:
    return UpOptions(data_dir=tmp_path, executor=executor, docker_host=docker_host)


def identity(executor: str, docker_host: str = "") -> Identity:
    return Identity(node_id=NodeId("n"), cluster_id="c", executor=executor, docker_host=docker_host)


@pytest.fixture(autouse=True)
def usual_socket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Point the default Docker socket at a temporary path, and return that path."""
    path = tmp_path / "docker.sock"
    monkeypatch.setattr(executors, "_DEFAULT_SOCKET", os.fspath(path))
    monkeypatch.delenv("DOCKER_HOST", raising=False)
    return path


def test_docker_address_is_known_even_before_the_node_joins_a_cluster(tmp_path: Path, usual_socket: Path) -> None:
    assert docker_address_of(options(tmp_path), None) == ""
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(os.fspath(usual_socket))
        assert docker_address_of(options(tmp_path), None) == f"unix://{usual_socket}"
        assert docker_address_of(options(tmp_path, executor="process"), None) == ""
        assert docker_address_of(options(tmp_path), identity("process")) == ""
    assert docker_address_of(options(tmp_path, docker_host="unix:///there"), None) == "unix:///there"
    assert docker_address_of(options(tmp_path), identity("docker", "unix:///here")) == "unix:///here"


def test_docker_host_precedence_is_option_then_saved_then_environment_then_default(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, usual_socket: Path
) -> None:
    assert docker_host(options(tmp_path)) == f"unix://{usual_socket}"
    monkeypatch.setenv("DOCKER_HOST", "tcp://elsewhere:2375")
    assert docker_host(options(tmp_path)) == "tcp://elsewhere:2375"
    remembered = identity("docker", "unix:///remembered")
    assert docker_host(options(tmp_path), remembered) == "unix:///remembered"
    assert docker_host(options(tmp_path, docker_host="unix:///mine"), remembered) == "unix:///mine"


def test_node_runs_tasks_as_host_processes_if_it_detects_no_docker_engine(tmp_path: Path) -> None:
    assert choose_executor(options(tmp_path), None, tasks_known=False) == "process"


def test_executor_autodetection_ignores_a_regular_file_at_the_docker_socket_path(tmp_path: Path, usual_socket: Path) -> None:
    usual_socket.write_text("")
    assert choose_executor(options(tmp_path), None, tasks_known=False) == "process"


def test_executor_autodetection_selects_docker_only_if_it_listens(tmp_path: Path, usual_socket: Path) -> None:
    with fake_engine(usual_socket):
        assert choose_executor(options(tmp_path), None, tasks_known=False) == "docker"
    # the socket exists, but nothing is listening
    assert choose_executor(options(tmp_path), None, tasks_known=False) == "process"


def test_executor_autodetection_selects_a_docker_that_has_yet_to_answer(tmp_path: Path, usual_socket: Path) -> None:
    """systemd listens on the socket, and starts dockerd for the first client."""
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(os.fspath(usual_socket))
        listener.listen(0)
        assert {choose_executor(options(tmp_path), None, tasks_known=False) for _ in range(3)} == {"docker"}


def test_node_that_fell_back_to_the_process_executor_keeps_it_and_explains_how_to_switch_to_docker(
    tmp_path: Path, usual_socket: Path
) -> None:
    assert executor_warnings(options(tmp_path), identity("process")) == ()
    with fake_engine(usual_socket):
        assert choose_executor(options(tmp_path), identity("process"), tasks_known=False) == "process"
        (warning,) = executor_warnings(options(tmp_path), identity("process"))
        assert "--executor docker" in warning.hint
        chosen = msgspec.structs.replace(identity("process"), is_executor_explicit=True)
        assert executor_warnings(options(tmp_path), chosen) == executor_warnings(options(tmp_path), identity("docker")) == ()


def test_executor_autodetection_selects_docker_for_an_explicit_address_even_if_it_is_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert choose_executor(options(tmp_path, docker_host="unix:///not/there/yet"), None, tasks_known=False) == "docker"
    monkeypatch.setenv("DOCKER_HOST", "tcp://elsewhere:2375")
    assert choose_executor(options(tmp_path), None, tasks_known=False) == "docker"


def test_node_that_was_set_up_to_use_docker_keeps_that_choice_while_docker_is_down(tmp_path: Path) -> None:
    assert choose_executor(options(tmp_path), identity("docker"), tasks_known=True) == "docker"
    assert choose_executor(options(tmp_path, "docker"), identity("docker"), tasks_known=True) == "docker"


def test_node_can_switch_between_docker_and_host_processes_only_when_no_tasks_remain(tmp_path: Path) -> None:
    assert choose_executor(options(tmp_path, "process"), identity("docker"), tasks_known=False) == "process"
    with pytest.raises(Refused) as refused:
        choose_executor(options(tmp_path, "process"), identity("docker"), tasks_known=True)
    assert refused.value.code == "daemon.executor.changed"
    assert "--executor docker" in (refused.value.hint or "")


def test_build_executor_creates_the_executor_type_saved_in_the_node_identity(tmp_path: Path) -> None:
    assert isinstance(build_executor(identity("docker", "unix:///run/docker.sock"), tmp_path), DockerExecutor)
    assert isinstance(build_executor(identity("process"), tmp_path), ProcessExecutor)


def test_node_preloads_only_the_task_runtime_that_it_will_use() -> None:
    script = """
import sys
from pathlib import Path
from stackd.daemon.executors import import_executor
from stackd.daemon.options import UpOptions
before = set(sys.modules)
import_executor(UpOptions(data_dir=Path("data"), executor="process", docker_host=""), None)
print(*sorted(set(sys.modules) - before))
"""
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True, timeout=60)
    assert "stackd.agent.executor.process.executor" in done.stdout.split()
    assert "stackd.agent.executor.docker" not in done.stdout.split()

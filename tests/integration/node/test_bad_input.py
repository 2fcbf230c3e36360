"""Bad input produces a clear error and changes nothing. The node recovers once the problem is fixed."""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.builders.stack_files import web, workers
from tests.support.hosts.node import NOBODY, WAIT_SECONDS, RunningNode, http, running_node


def test_malformed_stack_file_is_reported_with_its_position_and_changes_nothing(node: RunningNode) -> None:
    good = workers("1")
    node.write("work.yaml", good)
    node.converged("work_job")
    before = node.tasks("work_job")

    node.write("work.yaml", good.replace("replicas: 3", "replcas: 3"))
    node.eventually(lambda: node.status().sources[0].error, "the error is reported")
    said = node.cli("status")
    assert "work.yaml:18:7" in said.out
    assert 'did you mean "replicas"?' in said.out
    status = node.cli("status", "-o", "json").json()
    assert (status["sync"], status["health"], status["converged"]) == ("error", "healthy", True)
    synced = node.cli("sync")
    assert synced.code == 1
    assert "work.yaml:18:7" in synced.err

    node.write("work.yaml", "services: [\n")
    node.eventually(lambda: "work.yaml:1:12" in node.status().sources[0].error, "the next error is reported")
    assert node.tasks("work_job") == before

    node.change("work_job", lambda: node.write("work.yaml", workers("2")))
    assert node.status().sources[0].error == ""
    assert not {task.id for task in before} & {task.id for task in node.tasks("work_job")}


def test_apply_reports_all_errors_of_an_invalid_file_and_changes_nothing(node: RunningNode) -> None:
    bad = node.home / "bad.yaml"
    bad.write_text("name: bad\nservices:\n  a:\n    image: x:1\n    prots: ['80:80']\n  b:\n    command: [3]\n")
    done = node.cli("apply", "-f", bad)
    assert done.code == 1
    assert "bad.yaml:5:5" in done.err
    assert 'did you mean "ports"' in done.err
    assert "services.b" in done.err
    assert node.services() == {}


def test_second_daemon_refuses_a_data_directory_that_is_in_use(process_node: RunningNode) -> None:
    second = process_node.launch()
    assert second.wait(WAIT_SECONDS) == 1
    log = (process_node.home / "daemon.log").read_text()
    assert "is in use" in log
    assert f"process {process_node.pid}" in log
    assert process_node.cli("status").code == 0


def test_daemon_exits_with_a_clear_error_if_the_git_url_contains_a_password() -> None:
    with running_node("process", uid=None if os.geteuid() else NOBODY, started=False) as node:
        node.follows = ("--git", "https://ann:hunter2@git.example.org/ops.git")
        assert node.launch().wait(WAIT_SECONDS) == 1
        said = (node.home / "daemon.log").read_text()
    assert "error[source.url.secret]: the source URL for" in said
    assert "Traceback" not in said
    assert "hunter2" not in said


def test_task_reports_a_port_in_use_and_binds_it_once_it_is_free(node: RunningNode) -> None:
    with socket.socket() as other:
        other.bind(("0.0.0.0", 0))
        other.listen()
        port = other.getsockname()[1]
        node.write("hello.yaml", web(port, "hello"))

        def errors() -> list[str]:
            return [task.error for task in node.history("hello_web") if str(port) in task.error]

        node.until(lambda services: str(port) in services["hello_web"].message, "the port is named")
        assert "in use" in errors()[0]
    node.eventually(lambda: http(port) == "hello", "the port is taken once it is free")


BALLAST = "ballast"


@pytest.fixture
def small_disk(idle_node: RunningNode) -> Iterator[RunningNode]:
    """Start a node whose data directory is an 8 MiB file system."""
    data = idle_node.data
    data.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m,mode=700", "tmpfs", data], check=True)
    try:
        yield idle_node.start()
    finally:
        try:
            (data / BALLAST).unlink(missing_ok=True)
            idle_node.close()
        finally:
            subprocess.run(["umount", "--lazy", data], check=True)
            data.rmdir()


def _fill(path: Path) -> Path:
    """Fill the file system at `path` with a ballast file, and return that file."""
    ballast = path / BALLAST
    with ballast.open("wb", buffering=0) as file:
        try:
            while file.write(bytes(1024)):
                pass
        except OSError:
            return ballast
    raise AssertionError("cannot fill the disk")


def test_apply_fails_on_a_full_disk_and_leaves_the_state_unchanged(small_disk: RunningNode) -> None:
    node = small_disk
    node.write("work.yaml", workers())
    node.converged("work_job")
    before = node.tasks("work_job")
    more = node.home / "more.yaml"
    more.write_text(workers(name="more", replicas=1))
    big = node.home / "big.yaml"
    big.write_text(workers(name="big", extra="    configs: [noise]\nconfigs:\n  noise:\n    file: ./noise\n"))
    (node.home / "noise").write_bytes(os.urandom(600_000))  # more than the Raft log has preallocated

    ballast = _fill(node.data)
    refused = node.cli("apply", "-f", big)
    assert refused.code == 1
    assert "No space left" in refused.err
    assert node.tasks("work_job") == before
    assert [stack.name for stack in node.status().stacks] == ["work"]

    ballast.unlink()
    done = node.cli("apply", "-f", more)
    assert done.code == 0, done.err
    assert node.tasks("work_job") == before
    _fill(node.data)
    node.kill()
    node.start()
    assert node.cli("status").code == 0, "a daemon started on a full disk must report its status"
    assert [task.id for task in node.tasks("work_job")] == [task.id for task in before]
    refused = node.cli("apply", "-f", big)
    assert refused.code == 1
    assert "No space left" in refused.err
    ballast.unlink()
    node.converged("work_job", "more_job")
    assert [task.id for task in node.tasks("work_job")] == [task.id for task in before]

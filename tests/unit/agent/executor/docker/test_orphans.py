"""Detection of orphaned stackd containers."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from stackd.agent.executor.docker.orphans import describe_orphans

USUAL = "unix:///var/run/docker.sock"


def of(*data_ids: str) -> list[dict[str, str]]:
    return [{"stackd.data": data_id} for data_id in data_ids]


def test_nodes_own_containers_are_not_reported_as_orphans() -> None:
    assert describe_orphans(of("ours", "ours"), "ours", USUAL) == ""


def test_orphaned_containers_are_reported_with_the_command_that_removes_them() -> None:
    warning = describe_orphans(of("ours", "lost", "lost"), "ours", USUAL)
    assert warning.startswith("found 2 containers from an earlier installation")
    assert "run `docker rm -f $(docker ps -q --filter label=stackd.data=lost)`" in warning
    assert "docker -H tcp://east:2375 ps -q" in describe_orphans(of("lost"), "ours", "tcp://east:2375")


def test_containers_of_another_running_daemon_are_not_reported_as_orphans(tmp_path: Path) -> None:
    (tmp_path / "docker").mkdir()
    (tmp_path / "docker/id").write_text("theirs\n")
    holds = f"import sys; lock = open({str(tmp_path / 'lock')!r}, 'w'); print(flush=True); sys.stdin.read()"
    with subprocess.Popen(
        [sys.executable, "-c", holds, "stackd"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as daemon:
        assert daemon.stdout is not None
        daemon.stdout.readline()
        assert describe_orphans(of("theirs"), "ours", USUAL) == ""
        daemon.communicate()
    assert describe_orphans(of("theirs"), "ours", USUAL)

"""The end of the start of a task without a check, with real processes."""

from __future__ import annotations

import asyncio
import subprocess
import time
from pathlib import Path
from types import SimpleNamespace

from stackd.agent.tasks.start_end import until_started
from stackd.base.time import SECOND, Instant

BUILDING = "i=0; while [ $i -lt 100000 ]; do i=$((i + 1)); done"


def moment_of(pid: int, sockets: tuple | None, latest: int) -> int:
    return asyncio.run(until_started(SimpleNamespace(listeners=lambda _: sockets), pid, Instant(latest)))


def test_start_of_a_worker_ends_when_all_its_processes_rest(tmp_path: Path) -> None:
    latest = time.time_ns() + 60 * SECOND
    with subprocess.Popen(["sh", "-c", f"({BUILDING}; touch index); read line"], cwd=tmp_path, stdin=subprocess.PIPE) as worker:
        assert moment_of(worker.pid, (), latest) < time.time_ns() - SECOND // 2
        assert (tmp_path / "index").exists()


def test_start_of_a_server_ends_when_it_listens_to_others() -> None:
    latest = time.time_ns() + SECOND // 4
    assert moment_of(0, (SimpleNamespace(address="0.0.0.0", port=6379),), latest) < latest
    assert moment_of(0, (SimpleNamespace(address="127.0.0.11", port=53),), latest) == latest

"""Fenced tasks across daemon restarts and changes of the system clock."""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path

import pytest

from stackd.api.views import TaskView
from stackd.base.time import HOUR, MINUTE, SECOND
from tests.support.hosts.node import RunningNode, alive, running_node

FENCED = """\
name: db
x-stackd: {executor: auto}
services:
  one:
    image: python:3-alpine
    command: [sleep, "1000000"]
    x-stackd: {fence: true}
    deploy: {restart_policy: {delay: 100ms}}
"""

WRONG_CLOCK = Path(__file__).parents[2] / "support" / "wrong_clock"


class Clock:
    """A wall-clock offset for the daemon that a test can change."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.set(0)

    def set(self, off_ns: int) -> None:
        if not self._path.exists():
            self._path.write_bytes(bytes(8))
        with self._path.open("r+b") as file:  # write in place: the daemon has the file memory-mapped
            file.write(struct.pack("<q", off_ns))

    def environment(self) -> dict[str, str]:
        path = os.pathsep.join(filter(None, (str(WRONG_CLOCK), os.environ.get("PYTHONPATH"))))
        return {"PYTHONPATH": path, "WRONG_CLOCK": str(self._path)}


@pytest.fixture
def clock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock(tmp_path / "clock")
    for name, value in clock.environment().items():
        monkeypatch.setenv(name, value)
    return clock


@pytest.fixture(params=[pytest.param("process", marks=pytest.mark.needs("root", "net"))])
def fenced_node(clock: Clock) -> Iterator[RunningNode]:
    """Start a node with an adjustable clock and one fenced task."""
    with running_node("process") as node:
        node.write("db.yaml", FENCED)
        node.converged("db_one")
        yield node


def test_strictly_single_instance_task_survives_a_brief_daemon_outage_but_not_a_long_one(
    fenced_node: RunningNode,
) -> None:
    (before,) = fenced_node.tasks("db_one")
    fenced_node.kill()
    # extend the lease, because a restart can be slow on a busy machine
    age_lease(fenced_node.data / "agent" / "lease", -MINUTE)
    fenced_node.start()
    fenced_node.converged("db_one")
    assert [(task.id, task.pid) for task in fenced_node.history("db_one")] == [(before.id, before.pid)]

    fenced_node.kill()
    assert alive(before.pid)
    age_lease(fenced_node.data / "agent" / "lease", 2 * MINUTE)
    fenced_node.start()
    fenced_node.eventually(lambda: not alive(before.pid), "the task has ended")
    fenced_node.eventually(lambda: len(fenced_node.history("db_one")) == 2, "a replacement task exists")
    ended = fenced_node.history("db_one")[-1]
    assert (ended.id, ended.state) == (before.id, "failed")
    assert "fenced" in ended.error


def test_system_clock_jump_does_not_shift_task_timestamps(fenced_node: RunningNode, clock: Clock) -> None:
    (before,) = fenced_node.tasks("db_one")
    clock.set(HOUR)
    fenced_node.write("db.yaml", FENCED.replace("deploy: {", "deploy: {replicas: 2, "))
    fenced_node.until(lambda services: services["db_one"].running == 2, "it was scaled")
    after = fenced_node.tasks("db_one")[1]
    assert timedelta() < created(after) - created(before) < timedelta(minutes=2)


def created(task: TaskView) -> datetime:
    assert task.created_at is not None
    return datetime.fromisoformat(task.created_at)


def age_lease(path: Path, by_ns: int) -> None:
    """Edit the lease file as if `by_ns` nanoseconds had passed."""
    boot, since, lasts = path.read_text().split()
    assert int(lasts) == 15 * SECOND
    path.write_text(f"{boot} {int(since) - by_ns:020d} {int(lasts):020d}\n")

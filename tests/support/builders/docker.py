"""Builders for tests of the Docker executor."""

from __future__ import annotations

import asyncio
import itertools
import signal
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from stackd.agent.executor.base import Controller, TaskContext
from stackd.api.agent.messages import Assignment
from stackd.base.ids import BlobDigest, NodeId, RevisionId, ServiceId, SpecDigest, TaskId
from stackd.base.time import Instant
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import ContainerSpec, TaskSpec

IMAGE = "busybox:1"
SERVING = ("sh", "-c", "trap 'exit 0' TERM; sleep 1000000 & wait")
"""A command that runs until SIGTERM, and then exits with 0 immediately."""

_numbers = itertools.count(1)


async def wait_for_signal_handler(task: Controller, number: signal.Signals = signal.SIGTERM) -> None:
    """Wait until the task's program has installed a handler for the signal. Until then, PID 1 of a container ignores it."""
    async with asyncio.timeout(30):
        status = Path(f"/proc/{await task.pid()}/status")
        while not int(status.read_text().partition("SigCgt:")[2].split()[0], 16) & 1 << number - 1:
            await asyncio.sleep(0.005)


def shell(line: str) -> tuple[str, ...]:
    return ("sh", "-c", line)


def a_context(
    command: tuple[str, ...] | None = SERVING,
    *,
    files: Mapping[str, bytes] | None = None,
    task: Mapping[str, Any] | None = None,
    **container: Any,
) -> TaskContext:
    """Return a task of the service `shop_web`. `container` and `task` override fields of its spec."""
    number = next(_numbers)
    task_id = TaskId(f"{number:013d}{0:012d}")  # interface names use its first 13 characters
    spec = ContainerSpec(**{"image": IMAGE, "command": command} | container)
    return TaskContext(
        assignment=Assignment(
            id=task_id,
            service_id=ServiceId("s" * 25),
            stack="shop",
            service="shop_web",
            slot=number,
            node_id=NodeId("n" * 25),
            spec_digest=SpecDigest("d" * 32),
            desired=TaskState.RUNNING,
            status=TaskStatus(id=task_id, state=TaskState.ASSIGNED, at=Instant(0)),
            revision=RevisionId("r1"),
        ),
        spec=TaskSpec(container=spec, **(task or {})),
        files={BlobDigest(digest): data for digest, data in (files or {}).items()},
    )


def with_id(context: TaskContext, task_id: str) -> TaskContext:
    """Return the task with a fixed ID and slot 3, for tests that compare whole request bodies."""
    assignment = msgspec.structs.replace(context.assignment, id=TaskId(task_id), slot=3)
    return TaskContext(assignment=assignment, spec=context.spec, files=context.files)

"""Takes the baseline of a stopped task's data, and compares the data with it when the manager asks (design/releases).

The baseline is taken before the stop is reported, so no successor has started. It is saved with the task's last status.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping

from stackd.agent.executor.base import VolumeBackend
from stackd.agent.tasks.runner import TaskRunner
from stackd.base.errors import StackdError
from stackd.base.ids import TaskId
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values.write_checks import DataBaseline, WriteFinding, WriteVerdict

log = logging.getLogger(__name__)

BASELINE_SECONDS = 2.0
"""Longest time by which a hung disk or Docker Engine can delay the next version."""

CHECK_SECONDS = 30.0
"""Time after which a check is given up, even if the disk hangs."""

STOP_POLL_SECONDS = 0.1


class WriteChecks:
    """The write checks of one node. `runners` is its live table of tasks."""

    def __init__(self, runners: Mapping[TaskId, TaskRunner], volumes: VolumeBackend, group: asyncio.TaskGroup) -> None:
        self._runners = runners
        self._volumes = volumes
        self._group = group
        self._answering: set[TaskId] = set()

    async def take_baseline(self, task_id: TaskId) -> DataBaseline | None:
        """Return the baseline of a task whose program has just exited, or None if it needs none."""
        runner = self._runners[task_id]
        watched = runner.assignment.watched
        if watched is None:
            return None
        if any(_has_overlapped(runner, other) for other in self._other_versions(runner)):
            doubt = WriteVerdict.OVERLAP
        else:
            try:
                async with asyncio.timeout(BASELINE_SECONDS):
                    return await self._volumes.take_baseline(watched)
            except (StackdError, OSError) as error:  # TimeoutError is an OSError
                log.info("failed to take the baseline of a task's data: task=%s error=%r", runner.assignment.name, error)
                doubt = WriteVerdict.UNREADABLE
        return DataBaseline(names=watched.names, doubt=doubt) if watched.has_database else None

    def follow(self, runner: TaskRunner) -> None:
        """Begin the check that a task's assignment asks for, unless it is under way or done."""
        if _is_asked(runner) and runner.assignment.id not in self._answering:
            self._answering.add(runner.assignment.id)
            self._group.create_task(self._answer(runner), name=f"write check {runner.assignment.id}")

    async def _answer(self, runner: TaskRunner) -> None:
        while _is_asked(runner):
            asked_at = runner.assignment.write_check_at
            verdict = await self._check(runner)
            if self._runners.get(runner.assignment.id) is not runner:
                break
            runner.report_finding(WriteFinding(asked_at=asked_at, verdict=verdict))
        self._answering.remove(runner.assignment.id)

    async def _check(self, runner: TaskRunner) -> WriteVerdict:
        baseline = runner.status.baseline
        if baseline is None:
            return WriteVerdict.UNREADABLE
        try:
            async with asyncio.timeout(CHECK_SECONDS):
                # While it had no leader, this node may have restarted a task that the manager takes for ended.
                while any(_may_write(other) for other in self._other_versions(runner)):
                    await asyncio.sleep(STOP_POLL_SECONDS)
                return await self._volumes.find_writes(baseline)
        except TimeoutError:
            return WriteVerdict.NO_ANSWER
        except (StackdError, OSError) as error:
            log.info("failed to check a task's data for writes: task=%s error=%r", runner.assignment.name, error)
            return WriteVerdict.UNREADABLE

    def _other_versions(self, runner: TaskRunner) -> list[TaskRunner]:
        own = runner.assignment
        siblings = (other for other in self._runners.values() if other.assignment.service_id == own.service_id)
        return [other for other in siblings if other.assignment.spec_digest != own.spec_digest]


def _is_asked(runner: TaskRunner) -> bool:
    asked_at = runner.assignment.write_check_at
    finding = runner.status.write_finding
    return bool(asked_at) and (finding is None or finding.asked_at != asked_at)


def _has_overlapped(stopping: TaskRunner, other: TaskRunner) -> bool:
    """Return True if another task's program has run since the `stopping` one was ready."""
    has_run = is_terminal(other.status.state) and other.status.exit_code is not None
    return other.is_started or (has_run and other.status.at > stopping.status.at)


def _may_write(runner: TaskRunner) -> bool:
    return runner.is_started or runner.assignment.desired is TaskState.RUNNING

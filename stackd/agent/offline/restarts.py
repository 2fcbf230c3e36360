"""Restarts a node's tasks while it has no leader. They keep their IDs and addresses, which the other nodes already know."""

from __future__ import annotations

import logging

from msgspec.structs import replace

from stackd.agent.tasks.runner import TaskRunner
from stackd.agent.tasks.task_data import volume_names
from stackd.agent.tasks.task_set import TaskSet
from stackd.base.ids import TaskId
from stackd.base.time import Clock, Instant
from stackd.engine.state.services.restart_rules import (
    allows_restart,
    count_short_runs,
    counted_restarts,
    has_run_steadily,
    restart_delay,
)
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState

log = logging.getLogger(__name__)


class OfflineRestarts:
    """Applies the restart policies of a node's tasks."""

    def __init__(self, tasks: TaskSet, clock: Clock) -> None:
        self._tasks = tasks
        self._clock = clock
        self._attempts: dict[TaskId, tuple[Instant, ...]] = {}
        self._last: dict[TaskId, tuple[Instant, int]] = {}
        """The time of each task's last restart, and the length of its crash loop then."""
        self._ready_at: dict[TaskId, Instant] = {}
        """The time since which each task was seen running. Only a leader fills in `TaskStatus.running_at`."""

    def ended(self) -> list[TaskRunner]:
        """Return the tasks of services that should run, but have ended. Jobs and tasks that were handed over are left out."""
        runners = (one for one in self._tasks.runners() if one.assignment.desired is TaskState.RUNNING)
        return [one for one in runners if one.status.state in SELF_TERMINATED and not one.is_restarting]

    def obstacle(self, runner: TaskRunner) -> str:
        """Return the reason why a task that has ended must wait for a leader, or ""."""
        assignment, owner = runner.assignment, self._tasks.runner(runner.assignment.network_task)
        lacks_owner = assignment.network_task and (owner is None or owner.status.state is not TaskState.RUNNING)
        obstacles = {
            "it is fenced": runner.spec.fence,
            "it is a canary": assignment.is_canary,
            "another node may have taken over its storage": assignment.has_movable_data,
            "its copy of a volume is in doubt": self._tasks.inventory.is_disputed(volume_names(assignment, runner.spec)),
            f"it waits for {self._tasks.awaited_mirror(runner)}": self._tasks.awaited_mirror(runner),
            "its restart policy allows no restart": not allows_restart(runner.spec.restart, runner.status, self._used(runner)),
            "it needs secrets, which are never stored on this node's disk": runner.spec.container.secrets and runner.missing(),
            f"it needs {runner.missing()}": runner.missing(),
            "the task whose network it shares is not running": lacks_owner,
        }
        return next((text for text, applies in obstacles.items() if applies), "")

    def restart_due(self) -> None:
        """Restart the tasks that may, once their delay has passed."""
        now = self._clock.now()
        self._attempts = {id: times for id, times in self._attempts.items() if self._tasks.runner(id)}
        self._last = {id: last for id, last in self._last.items() if self._tasks.runner(id)}
        self._note_running_tasks()
        for runner in self.ended():
            policy = runner.spec.restart
            restarted_at, before = self._last.get(runner.assignment.id, (Instant(0), 0))
            short_runs = count_short_runs(before, replace(runner.status, running_at=restarted_at))
            delay = restart_delay(policy, runner.assignment.max_restart_delay_ns, short_runs)
            is_waiting = 0 <= now - runner.status.at < delay and not self._restarts_at_once(runner)
            if not (is_waiting or self.obstacle(runner)):
                log.warning("restarting a task without a leader: task=%s error=%s", runner.assignment.name, runner.status.error)
                if not runner.status.is_interrupted:
                    self._attempts[runner.assignment.id] = counted_restarts(policy, (*self._used(runner), now), now)
                self._last[runner.assignment.id] = now, short_runs
                self._ready_at.pop(runner.assignment.id, None)
                self._tasks.restart(runner)

    def _note_running_tasks(self) -> None:
        self._ready_at = {id: at for id, at in self._ready_at.items() if self._tasks.runner(id)}
        for runner in self._tasks.runners():
            if runner.status.state is TaskState.RUNNING:
                self._ready_at.setdefault(runner.assignment.id, runner.status.at)

    def _restarts_at_once(self, runner: TaskRunner) -> bool:
        assignment = runner.assignment
        ended = replace(runner.status, running_at=self._ready_at.get(assignment.id, Instant(0)))
        return assignment.restarts_at_once and has_run_steadily(ended, follows_crash=assignment.id in self._last)

    def _used(self, runner: TaskRunner) -> tuple[Instant, ...]:
        return self._attempts.get(runner.assignment.id, runner.assignment.restarts)

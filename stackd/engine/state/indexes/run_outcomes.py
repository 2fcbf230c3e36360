"""Index of the outcomes of job runs by slot, so that a job's progress is known without scanning thousands of tasks.

The index is derived and never stored. It ignores restart policies: if a slot has no active or completed run, only its tasks
show whether it will be retried.
"""

from __future__ import annotations

import enum
from collections.abc import Set

import msgspec

from stackd.base.ids import ServiceId
from stackd.engine.state.indexes.containers import Counts
from stackd.engine.state.model import Service, Task
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState, is_terminal


class RunOutcome(enum.StrEnum):
    """Outcome of a job run: completed (DONE), still active (OPEN), or failed or stopped (OVER).

    A run that is marked for removal never counts as completed, even if it finished.
    """

    DONE = "done"
    OPEN = "open"
    OVER = "over"


class JobRun(msgspec.Struct, frozen=True):
    """One run in an iteration of a job. `slot` is the slot number or the node ID."""

    service_id: ServiceId
    iteration: int
    slot: str
    outcome: RunOutcome


def run_of(task: Task | None, status: TaskStatus | None) -> JobRun | None:
    """Return the job run that a task represents, or None if the task is not part of a job."""
    if task is None or not task.iteration:
        return None
    state = status.state if status is not None else TaskState.NEW
    if state is TaskState.COMPLETE and task.desired is not TaskState.REMOVE:
        outcome = RunOutcome.DONE
    else:
        outcome = RunOutcome.OPEN if task.desired <= TaskState.COMPLETE and not is_terminal(state) else RunOutcome.OVER
    return JobRun(task.service_id, task.iteration, str(task.slot or task.node_id), outcome)


class RunOutcomes:
    """An index of the replica slots of each job iteration by the outcome of their tasks: completed, active or ended without
    completing.
    """

    def __init__(self) -> None:
        self._slots = Counts()

    def fork(self) -> RunOutcomes:
        other = RunOutcomes()
        other._slots = self._slots.fork()
        return other

    def slots(self, service: Service, outcome: RunOutcome) -> Set[str]:
        """Return the slots of the job's current iteration that have a run with the given outcome."""
        return self._slots.of(_bucket(service.id, service.iteration, outcome)).keys()

    def add(self, run: JobRun, by: int) -> None:
        self._slots.add(_bucket(run.service_id, run.iteration, run.outcome), run.slot, by)


def _bucket(service_id: ServiceId, iteration: int, outcome: RunOutcome) -> str:
    return f"{service_id}/{iteration}/{outcome}"

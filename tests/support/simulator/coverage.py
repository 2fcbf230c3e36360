"""Coverage of simulation runs: the events that occurred, and the required events that did not.

A run that never drains a node proves nothing about draining. This module therefore names and counts each required kind of
event, and reports those that never occurred.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import pairwise

from stackd.base.ids import TaskId
from stackd.engine.schedule.filters import FILTERS
from stackd.engine.state.model import Event
from stackd.engine.state.status import Rollout, TaskStatus
from stackd.engine.state.store import Changes
from stackd.engine.state.task_state import Step, TaskState, is_terminal, next_step
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View

Counts = Counter[tuple[str, str]]
"""The number of occurrences of each event in simulation runs, keyed by group (such as "fault" or "task") and event name."""

Transitions = Counter[tuple[TaskState, TaskState]]
"""Counts of task state transitions, keyed by old and new state."""

_AGENT_STATES = (
    TaskState.ASSIGNED,
    TaskState.ACCEPTED,
    TaskState.PREPARING,
    TaskState.READY,
    TaskState.STARTING,
    TaskState.RUNNING,
)
"""The task states that an agent goes through, in order."""

_FENCED_SLOT_MOVED = ("fence", "slot moves to another host")
_STARTED_WITH_DATA = ("data", "slot starts with its data")
_STARTED_WITHOUT_DATA = ("data", "slot is allowed to start without its data")

_REFUSALS = {one.code: re.escape(one.explain(2)).replace(re.escape("2 nodes"), r"\d+ nodes?") for one in FILTERS}


class CoverageRecorder:
    """Counts the task state changes, rolling update transitions and other events that occur in one simulation run, by observing
    each Raft log entry.
    """

    def __init__(self) -> None:
        self.counts: Counts = Counter()

    def observe(self, past: View, present: View, changes: Changes) -> None:
        for row in changes.puts:
            match row:
                case TaskStatus():
                    self._status(past, present, row)
                case Rollout():
                    before = past.rollouts.get(row.key)
                    if before is not None and before.state is not row.state and before.generation == row.generation:
                        self.counts["rollout", f"{before.state} -> {row.state}"] += 1
                case Event():
                    self.counts["event", row.kind] += 1
                case _:
                    pass

    def add_transitions(self, moves: Transitions) -> None:
        """Add the task state transitions that a simulated agent made to the coverage counts. They are counted on its host,
        because the status reports that reach a manager may skip states.
        """
        self.counts.update(
            {("task", _format_task_transition(before, after)): count for (before, after), count in moves.items()}
        )

    def add_fenced_moves(self, slots: int) -> None:
        """Add to the coverage counts how many fenced replicas (which must never run twice at once) moved to another host."""
        self.counts.update({_FENCED_SLOT_MOVED: slots} if slots else {})

    def add_data(self, found_again: int, given_up: int) -> None:
        """Add to the coverage counts how many replicas started with their own volume data, and how many were allowed to
        without.
        """
        self.counts.update({_STARTED_WITH_DATA: found_again} if found_again else {})
        self.counts.update({_STARTED_WITHOUT_DATA: given_up} if given_up else {})

    def _status(self, past: View, present: View, row: TaskStatus) -> None:
        before = past.status_of(TaskId(row.id)).state
        if before < TaskState.ASSIGNED and row.state is not before:
            self.counts["task", _format_task_transition(before, row.state)] += 1
        task = present.tasks.get(row.id)
        if task is not None and row.state >= TaskState.ASSIGNED:
            self.counts["agent", next_step(row.state, task.desired).value] += 1
        for code, refusal in _REFUSALS.items():
            if row.reason and re.search(refusal, row.error):
                self.counts["filter", code] += 1


def required_events() -> set[tuple[str, str]]:
    """Return the kinds of event, such as task state transitions and scheduler rejections, that must each occur in a large set
    of simulation runs. User changes, faults and code branches are listed elsewhere.
    """
    return {
        *(("task", move) for move in _task_transitions()),
        *(("agent", step.value) for step in Step if step is not Step.NOTHING),
        *(("filter", one.code) for one in FILTERS),
        *(("rollout", move) for move in _rollout_transitions()),
        _FENCED_SLOT_MOVED,
        _STARTED_WITH_DATA,
        _STARTED_WITHOUT_DATA,
    }


def _task_transitions() -> Iterator[str]:
    """Yield each forward task state transition, and each possible transition to a terminal state."""
    yield _format_task_transition(TaskState.NEW, TaskState.PENDING)
    yield _format_task_transition(TaskState.NEW, TaskState.ASSIGNED)
    for lower, upper in pairwise(_AGENT_STATES):
        yield _format_task_transition(lower, upper)
    for state in (TaskState.PENDING, *_AGENT_STATES):
        if state is not TaskState.ACCEPTED:  # an accepted task moves to PREPARING in the same instant
            yield _format_task_transition(state, TaskState.SHUTDOWN)
    yield _format_task_transition(TaskState.PENDING, TaskState.ASSIGNED)
    yield _format_task_transition(TaskState.PREPARING, TaskState.REJECTED)
    yield _format_task_transition(TaskState.STARTING, TaskState.FAILED)
    yield _format_task_transition(TaskState.RUNNING, TaskState.FAILED)
    yield _format_task_transition(TaskState.RUNNING, TaskState.COMPLETE)


def _rollout_transitions() -> Iterator[str]:
    """Yield each state transition of a rolling update that simulation runs must cover, such as from updating to paused. A
    rollback or a new spec starts a new update, and so isn't a transition.
    """
    yield _format_rollout_transition(RolloutState.UPDATING, RolloutState.PAUSED)
    yield _format_rollout_transition(RolloutState.UPDATING, RolloutState.COMPLETED)
    yield _format_rollout_transition(RolloutState.PAUSED, RolloutState.COMPLETED)
    yield _format_rollout_transition(RolloutState.ROLLBACK_STARTED, RolloutState.ROLLBACK_COMPLETED)
    yield _format_rollout_transition(RolloutState.ROLLBACK_STARTED, RolloutState.ROLLBACK_PAUSED)


def _format_task_transition(before: TaskState, after: TaskState) -> str:
    return f"{before.word} -> {after.word}{' (end)' if is_terminal(after) else ''}"


def _format_rollout_transition(before: RolloutState, after: RolloutState) -> str:
    return f"{before} -> {after}"


def format_table(counts: Counts, required: Iterable[tuple[str, str]]) -> list[str]:
    """Format the coverage counts as lines, by group. Required events that never occurred are marked with "!"."""
    rows = sorted({*counts, *required})
    return [f"{counts[row]:>9}{'  ' if counts[row] else ' !'}{row[0]:<8}{row[1]}" for row in rows]


def missing_events(counts: Counts, required: Iterable[tuple[str, str]]) -> list[str]:
    """Return the kinds of event that simulation runs were required to cover, but that never occurred."""
    return [f"{group}: {name}" for group, name in sorted(set(required) - set(counts))]

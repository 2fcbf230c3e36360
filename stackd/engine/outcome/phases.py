"""Divides the duration of a deployment into phases, from the times of its tasks."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.base.time import Duration
from stackd.engine.slots.rollout import update_config_of
from stackd.engine.state.model import Revision, Service, Task
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.view import View

PHASES = ("jobs", "start", "monitor", "pull", "other")
"""Tasks overlap, so each moment counts for the first of these that any task is in. A pull that delays nothing is left out."""


def phases_of(view: View, revision: Revision) -> tuple[tuple[str, Duration], ...]:
    """Return the phases that a revision has spent time in until now. They add up to its duration."""
    spans: dict[str, list[tuple[int, int]]] = {name: [] for name in PHASES}
    spans["other"].append((revision.created_at, view.now))
    for service in filter(None, map(view.services.get, revision.services)):
        for task in view.each_task_of_service(service.id):
            if task.created_at >= revision.created_at and not service.is_triggered:
                for name, start, end in _spans_of(view, service, task):
                    spans[name].append((start, min(end, view.now)))
    covered = [_length(span for name in PHASES[:count] for span in spans[name]) for count in range(len(PHASES) + 1)]
    return tuple((name, Duration(ns)) for at, name in enumerate(PHASES) if (ns := covered[at + 1] - covered[at]))


def _spans_of(view: View, service: Service, task: Task) -> Iterator[tuple[str, int, int]]:
    status = view.status_of(task.id)
    end = status.at if is_terminal(status.state) else view.now
    if task.node_id and status.state >= TaskState.ASSIGNED:
        yield "pull", task.created_at, status.prepared_at or end
    if status.started_at and task.iteration:
        yield "jobs", status.started_at, end
    elif status.started_at:
        yield "start", status.started_at, status.running_at or end
        if status.running_at:
            monitor = update_config_of(service, view.rollouts.get(service.id)).monitor_ns
            yield "monitor", status.running_at, min(end, status.running_at + monitor)


def _length(spans: Iterable[tuple[int, int]]) -> int:
    """Return the time that at least one of the spans covers."""
    total = reached = 0
    for start, end in sorted(spans):
        total += max(0, end - max(start, reached))
        reached = max(reached, end)
    return total

"""Divides the duration of a deployment into phases, from the times of its tasks."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.base.time import Duration
from stackd.engine.slots.readiness import monitor_end
from stackd.engine.state.model import Revision, Service, Task
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.view import View

FETCH = "fetch"
"""The time that reading a commit from git took. A revision has this phase from its beginning."""

BUILD = "build"
"""The time that a commit waited for its images, which also precedes its revision."""

PHASES = (FETCH, BUILD, "pull", "migration", "start", "health", "monitor", "other")

_PRECEDENCE = ("migration", "start", "health", "monitor", "pull", "other")
"""Tasks overlap, so each moment counts for the first of these that any task is in. A pull that delays nothing is left out."""


def phases_of(view: View, revision: Revision) -> tuple[tuple[str, Duration], ...]:
    """Return the phases that a revision has spent time in until now. Those after BUILD add up to its duration."""
    spans: dict[str, list[tuple[int, int]]] = {name: [] for name in _PRECEDENCE}
    spans["other"].append((revision.created_at, view.now))
    for service in filter(None, map(view.services.get, revision.services)):
        for task in view.each_task_of_service(service.id):
            if task.created_at >= revision.created_at and not service.is_triggered:
                for name, start, end in _spans_of(view, service, task):
                    spans[name].append((start, min(end, view.now)))
    covered = [_length(span for name in _PRECEDENCE[:count] for span in spans[name]) for count in range(len(_PRECEDENCE) + 1)]
    spent = dict(revision.phases) | {name: Duration(covered[at + 1] - covered[at]) for at, name in enumerate(_PRECEDENCE)}
    return tuple((name, spent[name]) for name in PHASES if spent.get(name))


def _spans_of(view: View, service: Service, task: Task) -> Iterator[tuple[str, int, int]]:
    status = view.status_of(task.id)
    end = status.at if is_terminal(status.state) else view.now
    if task.node_id and status.state >= TaskState.ASSIGNED:
        yield "pull", task.created_at, status.prepared_at or end
    if status.started_at and task.iteration:
        yield "migration", status.started_at, end
    elif status.started_at:
        yield "start", status.started_at, status.checked_since or status.running_at or end
        if status.checked_since:
            yield "health", status.checked_since, status.running_at or end
        if status.running_at:
            yield "monitor", status.running_at, min(end, monitor_end(view, service, status.running_at))


def _length(spans: Iterable[tuple[int, int]]) -> int:
    """Return the time that at least one of the spans covers."""
    total = reached = 0
    for start, end in sorted(spans):
        total += max(0, end - max(start, reached))
        reached = max(reached, end)
    return total

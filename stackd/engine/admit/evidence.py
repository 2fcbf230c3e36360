"""What shows why a revision has failed. It stays with the revision, because the tasks that it is about are soon gone."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.engine.slots.tasks import task_name
from stackd.engine.state.model import Revision
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.values import Evidence
from stackd.engine.state.view import View

MOST_SERVICES = 5
"""Of how many services there is evidence; more fail for the same reason, or make no better reading."""

_BADLY = (TaskState.FAILED, TaskState.REJECTED)


def evidence_of(view: View, revision: Revision) -> tuple[Evidence, ...]:
    """Of each service that the revision changed the last task that failed with it."""
    return tuple(_evidence(view, revision))[:MOST_SERVICES]


def _evidence(view: View, revision: Revision) -> Iterator[Evidence]:
    for service in filter(None, map(view.services.get, revision.services)):
        tasks = [task for task in view.tasks_of_service(service.id) if task.revision == revision.id]
        failed = [task for task in tasks if view.status_of(task.id).state in _BADLY]
        if failed:
            task = max(failed, key=lambda one: one.version)
            status = view.status_of(task.id)
            yield Evidence(
                task=task_name(service, task),
                node=task.node_id,
                at=status.at,
                message=status.error or status.message,
                exit_code=status.exit_code,
                last_lines=status.last_lines,
            )

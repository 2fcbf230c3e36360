"""Details of the tasks that failed in a deployment. They are copied to the deployment history, because task records are soon
deleted.
"""

from __future__ import annotations

from collections.abc import Iterator

from stackd.engine.slots.slot_set import task_name
from stackd.engine.state.model import Revision
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import FailureEvidence
from stackd.engine.state.view import View

SERVICES_MAX = 5
"""Maximum number of services whose failure details are stored per deployment. Further services usually fail for the same
reason.
"""

_FAILED_STATES = (TaskState.FAILED, TaskState.REJECTED)


def evidence_of(view: View, revision: Revision) -> tuple[FailureEvidence, ...]:
    """Return the error, exit code and last log lines of the last failed task of each service that a deployment changed."""
    return tuple(_evidence(view, revision))[:SERVICES_MAX]


def _evidence(view: View, revision: Revision) -> Iterator[FailureEvidence]:
    for service in filter(None, map(view.services.get, revision.services)):
        tasks = [task for task in view.tasks_of_service(service.id) if task.revision == revision.id]
        failed = [task for task in tasks if view.status_of(task.id).state in _FAILED_STATES]
        if failed:
            task = max(failed, key=lambda one: one.version)
            status = view.status_of(task.id)
            yield FailureEvidence(
                task=task_name(service, task),
                node=task.node_id,
                at=status.at,
                message=status.error or status.message,
                exit_code=status.exit_code,
                last_lines=status.last_lines,
            )

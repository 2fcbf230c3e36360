"""Details of the tasks that failed in a deployment. They are copied to the deployment history, because task records are soon
deleted.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice

from stackd.base.ids import RevisionId
from stackd.engine.slots.slot_set import task_name
from stackd.engine.state.model import Revision, Service
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import FailureEvidence
from stackd.engine.state.view import View

SERVICES_MAX = 5
"""Maximum number of services whose failure details are stored per deployment. Further services usually fail for the same
reason.
"""

_FAILED_STATES = (TaskState.FAILED, TaskState.REJECTED)


def evidence_of(view: View, revision: Revision, failing: Iterable[Service]) -> tuple[FailureEvidence, ...]:
    """Return the error, exit code and last log lines of the last failed task of each service that a deployment changed, and of
    the `failing` services that it left unchanged.
    """
    changed = filter(None, map(view.services.get, revision.services))
    unchanged = [service for service in failing if service.id not in revision.services]
    sources = [*((service, revision.id) for service in changed), *((service, service.revision) for service in unchanged)]
    return tuple(islice(_evidence(view, sources), SERVICES_MAX))


def _evidence(view: View, sources: Iterable[tuple[Service, RevisionId]]) -> Iterator[FailureEvidence]:
    for service, revision in sources:
        tasks = [task for task in view.tasks_of_service(service.id) if task.revision == revision]
        failed = [
            task for task in tasks if view.status_of(task.id).state in _FAILED_STATES or view.status_of(task.id).last_lines
        ]
        if failed:
            task = max(failed, key=lambda one: one.version)
            status = view.status_of(task.id)
            yield FailureEvidence(
                task=task_name(service, task),
                node=task.node_id,
                at=status.at,
                message=status.error or (task.why_stopped if task.is_canary else status.message),
                exit_code=status.exit_code,
                last_lines=status.last_lines,
            )

"""Finds the task that shows why a service doesn't work. After a failed deployment, its details are copied to the history,
because task records are soon deleted.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.ids import RevisionId
from stackd.engine.slots.slot_set import task_name
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Revision, Service, Task
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import FailureEvidence
from stackd.engine.state.view import View

SERVICES_MAX = 5
"""Maximum number of services whose failure details are stored per deployment. Further services usually fail for the same
reason.
"""


class Symptom(enum.IntEnum):
    """A sign that a task doesn't work. A higher one says more."""

    UNFINISHED = enum.auto()
    NOT_CHECKED = enum.auto()
    STOPPED = enum.auto()
    """It was stopped as a canary, or before it became healthy or completed."""
    EXITED = enum.auto()
    """It ended with exit code 0, although it is not a job."""
    NOT_LISTENING = enum.auto()
    FAILING_REQUEST = enum.auto()
    FAILING_CHECK = enum.auto()
    FAILED = enum.auto()


class Witness(NamedTuple):
    """A task whose status may explain why its service doesn't work."""

    task: Task
    symptom: Symptom


def find_witness(view: View, tasks: Iterable[Task]) -> Witness | None:
    """Return the newest of the tasks that have the clearest symptom, or None if none has any."""
    found = (Witness(task, symptom) for task in tasks if (symptom := _symptom(task, view.status_of(task.id))))
    return max(found, key=lambda one: (one.symptom, one.task.created_at, one.task.version), default=None)


def _symptom(task: Task, status: TaskStatus) -> Symptom | None:
    match status.state:
        case TaskState.FAILED | TaskState.REJECTED:
            return Symptom.FAILED if status.has_failed else Symptom.STOPPED
        case TaskState.STARTING | TaskState.RUNNING if status.failed_check:
            return Symptom.FAILING_CHECK
        case TaskState.STARTING if status.missing_ports:
            return Symptom.NOT_LISTENING
        case TaskState.STARTING if status.answer is not None:
            return Symptom.FAILING_REQUEST if status.answer.fails else None
        case TaskState.STARTING if status.pid:
            return Symptom.NOT_CHECKED
        case TaskState.RUNNING if status.answer is not None and status.answer.errors_since:
            return Symptom.FAILING_REQUEST
        case TaskState.RUNNING if status.last_lines and status.answer is None:
            return Symptom.UNFINISHED
        case TaskState.COMPLETE if not task.iteration:
            return Symptom.EXITED
        case _:
            return Symptom.STOPPED if output_of(status) else None


def output_of(status: TaskStatus) -> tuple[str, ...]:
    """Return a task's last log lines, followed by the output of its failing health check."""
    return (*status.last_lines, f"health check: {status.failed_check}") if status.failed_check else status.last_lines


def evidence_of(view: View, revision: Revision, failing: Iterable[Service]) -> tuple[FailureEvidence, ...]:
    """Return the error, exit code and output of one task of each service that a deployment changed, and of
    the `failing` services that it left unchanged.
    """
    changed = filter(None, map(view.services.get, revision.services))
    unchanged = [service for service in failing if service.id not in revision.services]
    sources = [*((service, revision.id) for service in changed), *((service, service.revision) for service in unchanged)]
    return tuple(islice(_evidence(view, sources), SERVICES_MAX))


def add_canary_output(draft: Draft) -> None:
    """Complete the evidence of a deployment that a canary has failed. Its node reports the output only after stopping it."""
    for task in filter(None, map(draft.tasks.get, draft.changed(TaskStatus))):
        if not task.is_canary or not draft.status_of(task.id).last_lines:
            continue
        revision, service = draft.revisions.get(task.revision), draft.services.get(task.service_id)
        if revision is None or revision.cause is None or service is None:
            continue
        if not any(one.task.rpartition(".")[0] == service.name for one in revision.evidence):
            evidence = (*_evidence(draft, [(service, revision.id)]), *revision.evidence)
            draft.put(replace(revision, evidence=evidence[:SERVICES_MAX]))


def _evidence(view: View, sources: Iterable[tuple[Service, RevisionId]]) -> Iterator[FailureEvidence]:
    found = []
    for service, revision in sources:
        tasks = [task for task in view.tasks_of_service(service.id) if task.revision == revision]
        undone = [task for task in tasks if task.spec_version > service.spec_version]  # the others came with its rollback
        if (witness := find_witness(view, undone) or find_witness(view, tasks)) is not None:
            found.append((witness, service))
    # The other services of a failed deployment may merely be slow, so mild symptoms count only if there is nothing else.
    clear = [one for one in found if one[0].symptom >= Symptom.STOPPED]
    for (task, _), service in sorted(clear or found, key=lambda one: -one[0].symptom):
        status = view.status_of(task.id)
        yield FailureEvidence(
            task=task_name(service, task),
            node=task.node_id,
            at=status.at,
            message=status.error or (task.why_stopped if task.is_canary else status.message),
            exit_code=status.exit_code,
            last_lines=output_of(status),
        )

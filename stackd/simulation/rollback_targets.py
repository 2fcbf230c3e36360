"""Invariant check that a rollback only returns to a deployment in which all services had been running.

It is recomputed from manifests and tasks, independently of how the engine judges a revision.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from stackd.engine.outcome.revisions import last_good_revision
from stackd.engine.state.manifest import ServiceManifest
from stackd.engine.state.model import Revision, Service, Task
from stackd.engine.state.store import Changes
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RevisionState
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceMode


class RollbackTargets:
    """Checks that each revision which `rollback`, `diff` or an automatic revert would choose had all its replicas running, or
    completed, at the moment when it converged. Violations are passed to `report`.
    """

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self._has_run: set[str] = set()

    def observe(self, _past: View, present: View, changes: Changes) -> None:
        for row in changes.puts:
            if not isinstance(row, Revision):
                continue
            if row.state is RevisionState.CONVERGED and row.id not in self._has_run:
                self._has_run.add(row.id)
                for finding in _missing_replicas(present, row):
                    self._report(f"revision {row.label} has converged, but {finding}")
            target = last_good_revision(present, row.source) if row.source else None
            if target is not None and target.id not in self._has_run and target not in changes.puts:
                self._report(f"the rollback target {target.label} has never run as a whole")


def _missing_replicas(view: View, revision: Revision) -> Iterator[str]:
    """Yield a finding for each service of a changed stack that lacks replicas with its image, command and environment."""
    for row in filter(None, map(view.manifests.get, revision.manifests)):
        for wanted in row.stack.services if row.stack.name in (revision.changed or revision.stacks) else ():
            name = f"{row.stack.name}_{wanted.name}"
            service = view.service_named(name)
            if service is None:
                yield f"{name} does not exist"
            elif _is_counted(revision, service):
                slots = {task.slot for task in view.tasks_of_service(service.id) if _has_run(view, task, wanted)}
                if len(slots) < wanted.settings.replicas:
                    yield f"{name} has {len(slots)} of {wanted.settings.replicas} replicas of its version"


def _is_counted(revision: Revision, service: Service) -> bool:
    """Return True if a deployment (`revision`) determines how many replicas of a service must run or complete. A rollback
    leaves jobs as they are, and a deployment never starts a scheduled or manual job.
    """
    if service.submitted.is_triggered or service.is_triggered:
        return False
    mode = service.settings.mode
    return mode is ServiceMode.REPLICATED or (mode is ServiceMode.REPLICATED_JOB and not revision.back_from)


def _has_run(view: View, task: Task, wanted: ServiceManifest) -> bool:
    ran, defined = view.specs.get(task.spec), view.specs.get(wanted.spec)
    if ran is None or defined is None or view.status_of(task.id).state not in (TaskState.RUNNING, TaskState.COMPLETE):
        return False
    one, other = ran.spec.container, defined.spec.container
    return (one.image, one.command, one.env) == (other.image, other.command, other.env)

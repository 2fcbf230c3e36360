"""Invariant check that a rollback only returns to a deployment in which all services had been running.

It is recomputed from manifests and tasks, independently of how the engine judges a revision.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from stackd.engine.outcome.revisions import last_good_revision
from stackd.engine.state.model import Revision, Service, Task
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest
from stackd.engine.state.model.releases import Release
from stackd.engine.state.store import Changes
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RevisionState
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceMode
from tests.support.exemptions import exempt


class RollbackTargets:
    """Checks that each revision or release which `rollback`, `diff` or an automatic revert would choose had all its replicas
    running, or completed, at the moment when it converged. Violations are passed to `report`.
    """

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self._has_run: set[str] = set()

    def observe(self, past: View, present: View, changes: Changes) -> None:
        for row in changes.puts:
            if isinstance(row, Release) and _has_just_converged(past, row):
                for finding in _release_findings(present, row):
                    self._report(f"release {row.key} has converged, but {finding}")
            if not isinstance(row, Revision):
                continue
            if row.state is RevisionState.CONVERGED and row.id not in self._has_run:
                self._has_run.add(row.id)
                for finding in _revision_findings(present, row):
                    self._report(f"revision {row.label} has converged, but {finding}")
            target = last_good_revision(present, row.source) if row.source else None
            if target is not None and target.id not in self._has_run and target not in changes.puts:
                self._report(f"the rollback target {target.label} has never run as a whole")


def _has_just_converged(past: View, release: Release) -> bool:
    """Return True if a release becomes a rollback target. One that an upgrade stores has the result of a checked revision."""
    before = past.releases.get(release.key)
    is_open = not before.has_worked if before is not None else release.finished_at > past.now
    return release.has_worked and is_open


def _release_findings(view: View, release: Release) -> Iterator[str]:
    row, revision = view.manifests.get(release.manifest), view.revisions.get(release.revision)
    if row is not None:
        yield from _missing_replicas(view, row.stack, is_rollback=bool(release.restores or (revision and revision.back_from)))


def _revision_findings(view: View, revision: Revision) -> Iterator[str]:
    independent = exempt(
        revision.independent,
        "that changes no stack is judged only by the stacks that have `all`",
        "reference/source-settings.md",
    )
    judged = revision.changed or set(revision.stacks).difference(independent)
    for row in filter(None, map(view.manifests.get, revision.manifests)):
        if row.stack.name in judged:
            yield from _missing_replicas(view, row.stack, is_rollback=bool(revision.back_from))


def _missing_replicas(view: View, stack: StackManifest, *, is_rollback: bool) -> Iterator[str]:
    """Yield a finding for each service of a stack that lacks replicas with its image, command and environment."""
    for wanted in stack.services:
        name = f"{stack.name}_{wanted.name}"
        service = view.service_named(name)
        if service is None:
            yield f"{name} does not exist"
        elif _is_counted(service, is_rollback=is_rollback) and not _was_stopped_while_working(view, service):
            slots = {task.slot for task in view.tasks_of_service(service.id) if _has_run(view, task, wanted)}
            if len(slots) < wanted.settings.replicas:
                yield f"{name} has {len(slots)} of {wanted.settings.replicas} replicas of its version"


def _is_counted(service: Service, *, is_rollback: bool) -> bool:
    """Return True if a deployment determines how many replicas of a service must run or complete. A rollback
    leaves jobs as they are, and a deployment never starts a scheduled or manual job.
    """
    if service.submitted.is_triggered or service.is_triggered:
        return False
    mode = service.settings.mode
    return mode is ServiceMode.REPLICATED or (mode is ServiceMode.REPLICATED_JOB and not is_rollback)


def _was_stopped_while_working(view: View, service: Service) -> bool:
    """Return True for a stopped service whose version converged before. It holds up no commit for the others."""
    outcome = view.outcomes.get(service.id)
    return service.stop is not None and outcome is not None and outcome.has_converged


def _has_run(view: View, task: Task, wanted: ServiceManifest) -> bool:
    ran, defined = view.specs.get(task.spec), view.specs.get(wanted.spec)
    if ran is None or defined is None or view.status_of(task.id).state not in (TaskState.RUNNING, TaskState.COMPLETE):
        return False
    one, other = ran.spec.container, defined.spec.container
    return (one.image, one.command, one.env) == (other.image, other.command, other.env)

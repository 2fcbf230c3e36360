"""Says what the services of a failed release run, and which of them may yet change (design/releases). No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cache

from stackd.api.views import ServiceResultView
from stackd.base.ids import SpecDigest
from stackd.engine.outcome.causes import current_rollback
from stackd.engine.outcome.members import judged_stacks
from stackd.engine.outcome.pending_updates import PendingUpdates
from stackd.engine.outcome.revision_results import release_result
from stackd.engine.outcome.revisions import FAILURES
from stackd.engine.outcome.service_outcomes import outcome_of
from stackd.engine.slots.ordering.start_order import desired_task_count
from stackd.engine.slots.readiness import is_running_and_healthy, was_stable
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.slots.slots import is_live, is_lost, slots_of
from stackd.engine.state.model import Revision, Service, Task
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest
from stackd.engine.state.model.outcomes import OutcomeState
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.definitions import has_program
from stackd.engine.state.releases.history import last_served_stack, rejected_release
from stackd.engine.state.releases.records import content_of
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, RevisionState
from stackd.engine.state.view import View


def releases_in_effect(view: View, stacks: Iterable[str]) -> Iterator[Release]:
    """Yield the release that explains what each stack runs: its current one, or the one that this has reverted."""
    for stack in stacks:
        history = view.stored_releases(stack)
        if not history or stack not in view.stacks:
            continue
        rejected = rejected_release(history)
        if rejected is not None and history[-1].principal == SYSTEM:
            yield rejected
        else:
            yield history[-1]


def has_deferred_failure(view: View, release: Release) -> bool:
    """Return True if a service of a release has failed, and the release gets its result only after the others."""
    if release.state is not RevisionState.ROLLING:
        return False
    return bool(_stacks_with_failure(view, view.services_of_stack(release.stack)) and release_result(view, release).cause)


def results_of_revision(view: View, revision: Revision) -> list[ServiceResultView]:
    """Return the services of a failed or failing deployment, without the stacks that a later one has taken over."""
    if revision.state not in (*FAILURES, RevisionState.ROLLING):
        return []
    stacks = sorted(judged_stacks(view, revision) or revision.stacks)
    releases = [release for release in releases_in_effect(view, stacks) if release.created_at <= revision.created_at]
    if revision.state in FAILURES or any(has_deferred_failure(view, release) for release in releases):
        return service_results(view, releases)
    return []


def results_beside_failures(view: View, services: Iterable[Service]) -> list[ServiceResultView]:
    """Return the services of each stack in which the latest change of one of `services` has failed."""
    return service_results(view, releases_in_effect(view, sorted(_stacks_with_failure(view, services))))


def _stacks_with_failure(view: View, services: Iterable[Service]) -> set[str]:
    stacks = set()
    for service in services:
        outcome = view.outcomes.get(service.id)
        if outcome is None:
            continue
        if outcome.rollback is not None or (outcome.state is OutcomeState.FAILED and not outcome.has_converged):
            stacks.add(service.stack)
    return stacks


def service_results(view: View, releases: Iterable[Release]) -> list[ServiceResultView]:
    """Describe the services of some `releases_in_effect`, each compared with what had served before."""
    updates = PendingUpdates(view)
    results: list[ServiceResultView] = []
    for release in releases:
        history = [earlier for earlier in view.stored_releases(release.stack) if earlier.number <= release.number]
        new = _definitions(content_of(view, release.manifest))
        old = _definitions(last_served_stack(view, history))
        services = (service for service in view.services_of_stack(release.stack) if service.one_off is None)
        results += (
            _service_result(view, service, new.get(service.name), old.get(service.name), updates) for service in services
        )
    return sorted(results, key=lambda result: result.service)


def _definitions(stack: StackManifest | None) -> dict[str, ServiceManifest]:
    if stack is None:
        return {}
    return {f"{stack.name}_{service.name}": service for service in stack.services}


def _service_result(
    view: View, service: Service, new: ServiceManifest | None, old: ServiceManifest | None, updates: PendingUpdates
) -> ServiceResultView:
    @cache
    def is_new(spec: SpecDigest) -> bool:
        if service.override:
            return spec == service.submitted.spec and current_rollback(view, service) is None
        return new is not None and has_program(view, service, spec, new)

    tasks = (task for task in view.tasks_of_service(service.id) if task.node_id)
    versions = [is_new(task.spec) for task in tasks if _is_working(view, service, task, is_new=is_new(task.spec))]
    is_unchanged = new is not None and old is not None and has_program(view, service, new.spec, old)
    if service.iteration or service.is_triggered:
        runs = "job"
    elif is_unchanged and not service.override:
        runs = "unchanged"
    else:
        runs = _name_versions(versions)
    pending = updates.of(service)
    if pending is None:
        update = ""
    elif pending.obstacle:
        update = "waits"
    elif is_new(service.submitted.spec):
        update = "proceeds"
    else:
        update = "returns"
    obstacle = pending.obstacle if pending is not None else ""
    may_be_down = runs not in ("job", "unchanged") and _may_be_down(view, service)
    return ServiceResultView(
        service=service.name, stack=service.stack, runs=runs, update=update, obstacle=obstacle, may_be_down=may_be_down
    )


def _may_be_down(view: View, service: Service) -> bool:
    """Return True if a service has work left to do, but no ready task, or only one between two crashes."""
    if service.removing or service.stop is not None or not desired_task_count(view, service):
        return False
    finished = set()
    for task in view.each_task_of_service(service.id):
        if not task.node_id:
            continue
        state = view.status_of(task.id).state
        if state is TaskState.COMPLETE and not may_restart(view, task):
            finished.add(task.id)
        if state is not TaskState.RUNNING or not is_live(task) or is_lost(view, task):
            continue
        if is_running_and_healthy(view, task) and (not task.short_runs or was_stable(view, service, task)):
            return False
    if not finished:
        return True
    return finished.isdisjoint(slot.latest.id for slot in slots_of(view, service).values())


def _name_versions(is_new_by_task: Sequence[bool]) -> str:
    if not is_new_by_task:
        return "nothing"
    if all(is_new_by_task):
        return "new"
    return "both" if any(is_new_by_task) else "previous"


def _is_working(view: View, service: Service, task: Task, *, is_new: bool) -> bool:
    """Return True if a task's program runs, and not merely between two crashes or until its failed start is given up."""
    if not is_live(task) or is_lost(view, task):
        return False
    if is_new and task.failures:
        return is_running_and_healthy(view, task) and was_stable(view, service, task)
    if view.status_of(task.id).state is TaskState.STARTING:
        return not is_new or outcome_of(view, service).cause is None
    return is_running_and_healthy(view, task)

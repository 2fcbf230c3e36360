"""Finds the services whose old version doesn't start after an automatic revert (design/releases). No I/O.

A program may refuse a database that its successor has migrated over the network. Nothing shows that before it is tried.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from stackd.base.time import SECOND, Duration, Instant, after
from stackd.engine.outcome.service_outcomes import outcome_of
from stackd.engine.slots.crash_loops import has_only_crashed
from stackd.engine.slots.ordering.start_order import dependencies_of, reachable
from stackd.engine.slots.readiness import is_running_and_healthy, ready_at, was_stable
from stackd.engine.slots.slots import is_live, is_lost
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.model.outcomes import CauseKind, OutcomeState
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.definitions import has_definition, has_program
from stackd.engine.state.releases.history import current_manifest, rejected_stack
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState, is_terminal
from stackd.engine.state.view import View

RETRY_TIME = Duration(90 * SECOND)
"""Time after a failure in which a further attempt of the old version must have become ready."""

_FAILED_STARTS = (CauseKind.UPDATE_FAILED, CauseKind.NOT_RESTARTED, CauseKind.REJECTED, CauseKind.DEADLINE)


def find_displaced(view: View, failed: StackManifest, target: StackManifest) -> Iterator[str]:
    """Yield the keys of the services whose program runs, has not failed, and would end with the revert to `target`."""
    earlier = {old.name: old for old in target.services}
    for wanted in failed.services:
        service = view.service_named(f"{failed.name}_{wanted.name}")
        if service is None or service.iteration or not has_program(view, service, service.spec, wanted):
            continue
        old = earlier.get(wanted.name)
        if old is not None and has_program(view, service, service.spec, old):
            continue
        if _has_failed_start(view, service) or has_only_crashed(view, service):
            continue
        states = {view.status_of(task.id).state for task in _attempts(view, service) if is_live(task)}
        if states & {TaskState.STARTING, TaskState.RUNNING}:
            yield wanted.name


def reinstatement_times(view: View, release: Release) -> dict[str, Instant]:
    """Return, by key, when each service that fails after the revert `release` gives way to what that has displaced."""
    if release.revert is None or not release.may_reinstate:
        return {}
    present = current_manifest(view, release.stack)
    rejected = rejected_stack(view, release.stack)
    if present is None or rejected is None:
        return {}
    watched = set(release.revert.displaced)
    keys = {old.name for old in present.services}
    if not watched <= keys:  # the rejected release may have renamed a service
        watched |= keys - {wanted.name for wanted in rejected.services}
    times = {}
    for old in present.services:
        service = view.service_named(f"{release.stack}_{old.name}")
        if old.name not in watched or service is None or service.iteration or not has_definition(view, service, old):
            continue
        if (at := _give_up_at(view, service)) is not None:
            times[old.name] = at
    return times


def _give_up_at(view: View, service: Service) -> Instant | None:
    """Return when a service's version counts as one that doesn't start, or None if nothing suggests that."""
    if not _has_failed_start(view, service) or outcome_of(view, service).has_converged:
        return None
    attempts = [task for task in _attempts(view, service) if task.revision == service.revision]
    ready = [task for task in attempts if is_live(task) and is_running_and_healthy(view, task)]
    if not attempts or any(was_stable(view, service, task) for task in ready):
        return None
    statuses = [view.status_of(task.id) for task in attempts]
    failures = [status.at for status in statuses if status.state in SELF_TERMINATED]
    retry_end = after(max(failures, default=Instant(0)), RETRY_TIME)
    if ready:
        return retry_end if retry_end > view.now else None
    is_retried = any(_is_underway(view, service, task) for task in view.each_task_of_service(service.id))
    if failures and is_retried and _may_be_transient(view, service, failures):
        return retry_end
    return view.now


def _may_be_transient(view: View, service: Service, failures: Sequence[Instant]) -> bool:
    """Return True after a single failure, or if the revert was still restarting a dependency at the last one."""
    if len(failures) == 1:
        return True
    for dependency in reachable(service, partial(dependencies_of, view)):
        state = outcome_of(view, dependency).state
        if dependency.iteration or state is OutcomeState.FAILED:
            continue
        is_newer = any(ready_at(view, task) > max(failures) for task in _attempts(view, dependency))
        if is_newer or state is OutcomeState.ROLLING:
            return True
    return False


def _has_failed_start(view: View, service: Service) -> bool:
    cause = outcome_of(view, service).cause
    return cause is not None and cause.kind in _FAILED_STARTS


def _attempts(view: View, service: Service) -> list[Task]:
    """Return the tasks of a service's present version whose node can tell how they fare."""
    own = (task for task in view.each_task_of_service(service.id) if task.spec == service.spec)
    return [task for task in own if task.node_id and not is_lost(view, task)]


def _is_underway(view: View, service: Service, task: Task) -> bool:
    return task.spec == service.spec and is_live(task) and not is_terminal(view.status_of(task.id).state)

"""Invariant checks for jobs, start-first node drains, services whose tasks must never run twice at once, and `depends_on`
order.

As in the rest of `check`, each violation is a message, and only the engine's decisions are checked.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from stackd.engine.orchestrate.deployed_jobs import is_winding_down
from stackd.engine.orchestrate.triggered_jobs import tasks_of_run
from stackd.engine.slots.jobs.runs import runs_of
from stackd.engine.slots.nodes.task_moves import is_move_replacement
from stackd.engine.slots.ordering.start_order import dependencies_of, has_started, unmet_dependencies
from stackd.engine.slots.ordering.update_order import update_blockers
from stackd.engine.slots.rollout_state import update_config_of
from stackd.engine.slots.slots import Slot, is_down, is_live, is_lost, slots_of, spec_of
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceMode, UpdateOrder
from tests.support.state_checks.canaries import check_canary


def check_services(old: View, new: View) -> Iterator[str]:
    """Yield the per-service invariant violations in the transition from one state to the next."""
    for service in new.services.values():
        if service.removing or service.frozen or service.spec not in new.specs:
            continue
        yield from _check_job(old, new, service)
        yield from _check_runs(old, new, service)
        yield from _check_winding_down(old, new, service)
        yield from _check_moves(old, new, service)
        yield from check_canary(old, new, service)
        yield from _check_fences(old, new, service)
        yield from _check_startup_order(old, new, service)
        yield from _check_update_order(old, new, service)


def _check_job(old: View, new: View, service: Service) -> Iterator[str]:
    """Check that a job exceeds neither its total number of completions nor its concurrency limit."""
    if service.settings.mode is not ServiceMode.REPLICATED_JOB:
        return
    runs, before = runs_of(new, service), runs_of(old, service)
    if not runs.active.keys() - before.active.keys():
        return
    begun = len(runs.active) + len(runs.completed)
    if begun > service.settings.replicas:
        yield f"job {service.name} has started {begun} runs, but needs only {service.settings.replicas} completions"
    width = service.settings.max_concurrent or service.settings.replicas
    if len(runs.active) > width:
        yield f"job {service.name} has {len(runs.active)} concurrent runs, but the limit is {width}"


def _check_runs(old: View, new: View, service: Service) -> Iterator[str]:
    """Check that a scheduled or manually started job gets tasks only during a run, and that no scheduled time starts a second
    run.
    """
    before = old.services.get(service.id)
    if service.runs is None or before is None or before.runs is None:
        return
    runs, served = service.runs, before.runs.served_until
    if runs.served_until < served:
        yield f"the schedule of {service.name} went backwards"
    run = runs.current or runs.last
    is_replacement = run is not None and before.runs.current is not None and before.runs.current.due == run.due
    if (
        is_replacement
        and service.iteration != before.iteration
        and any(_is_executing(new, one) for one in tasks_of_run(new, service, before.iteration))
    ):
        yield f"the run of {service.name} was replaced while it was running"
    if not is_replacement and run is not None and run.iteration > before.iteration and 0 < run.due <= served:
        yield f"{service.name} started a run for the time {run.due}, which was already served"
    is_idle = runs.current is None and before.runs.current is None
    if is_idle and any(task.id not in old.tasks for task in new.each_task_of_service(service.id)):
        yield f"{service.name} got a task outside a run"


def _is_executing(view: View, task: Task) -> bool:
    return view.status_of(task.id).state in (TaskState.STARTING, TaskState.RUNNING) and not is_lost(view, task)


def _check_winding_down(old: View, new: View, service: Service) -> Iterator[str]:
    """Check that a job starts no attempt after it was stopped, or while a change waits for it."""
    if is_winding_down(service) and any(_was_released(old, task) for task in new.each_task_of_service(service.id)):
        yield f"{service.name} started an attempt although its run is ending"


def _check_moves(old: View, new: View, service: Service) -> Iterator[str]:
    """Check that a task moved off a drained node keeps running until its replacement runs or times out."""
    if not service.settings.drain_start_first:
        return
    for slot in slots_of(new, service).values():
        for replacement in slot.tasks:
            left = new.tasks.get(replacement.replaces) if is_move_replacement(replacement) else None
            if left is None or not _was_stopped(old, left) or not is_live(replacement) or left.spec != service.spec:
                continue
            in_time = not replacement.overlap_until or new.now < replacement.overlap_until
            if in_time and _drains(new, left) and new.status_of(left.id).state is TaskState.RUNNING:
                yield f"task {left.id} was stopped before its replacement {replacement.id} was running"


def _was_stopped(old: View, task: Task) -> bool:
    before = old.tasks.get(task.id)
    return before is not None and is_live(before) and not is_live(task)


def _drains(view: View, task: Task) -> bool:
    node = view.nodes.get(task.node_id)
    return node is not None and node.availability is Availability.DRAIN and not is_lost(view, task)


def _check_fences(old: View, new: View, service: Service) -> Iterator[str]:
    """Check that no task is started while an earlier task of the same replica may still run on an unreachable node, for
    services that must never run two copies at once.
    """
    if update_config_of(service, new.rollouts.get(service.id)).order is UpdateOrder.START_FIRST:
        return
    for key, slot in slots_of(new, service).items():
        for task in slot.tasks:
            if not _was_released(old, task):
                continue
            for other in _possibly_running(new, slot, task):
                yield f"task {task.id} was started in slot {key} of {service.name}, where {other.id} may still run"


def _was_released(old: View, task: Task) -> bool:
    before = old.tasks.get(task.id)
    goes = TaskState.READY < task.desired <= TaskState.COMPLETE
    return goes and (before is None or before.desired is TaskState.READY)


def _possibly_running(view: View, slot: Slot, task: Task) -> list[Task]:
    """Return the other tasks of a replica slot that must never run beside a second copy and are not known to have stopped."""
    started = [one for one in slot.tasks if one.id != task.id and view.status_of(one.id).running_at]
    return [one for one in started if one.spec in view.specs and spec_of(view, one.spec).fence and not is_down(view, one)]


def _check_startup_order(old: View, new: View, service: Service) -> Iterator[str]:
    """Check that a service gets its first tasks only when its `depends_on` conditions are met.

    A dependency that is stopped in the same state transition, for example by a drain, is accepted, because it was running when
    the engine checked it.
    """
    before = old.services.get(service.id)
    begins = has_started(new, service) and not (before is not None and has_started(old, before))
    begins = begins and service.current_skip is None  # a skipped run has no tasks
    needed = [task for other in dependencies_of(new, service) for task in new.tasks_of_service(other.id)] if begins else []
    if begins and not any(_was_stopped(old, task) for task in needed):
        for why in unmet_dependencies(new, service):
            yield f"{service.name} got its first tasks although it {why}"


def _check_update_order(old: View, new: View, service: Service) -> Iterator[str]:
    """Check that a queued service update is applied only when no service in its `depends_on` blocks it."""
    before = old.services.get(service.id)
    version = before.next if before is not None else None
    if version is None or service.next is not None:
        return
    if (service.spec, service.spec_version) != (version.spec, version.spec_version):
        return  # the pending version was cancelled or superseded
    if service.iteration:
        return  # it has waited for its own attempts, which `--force` may stop; its tasks wait for its dependencies
    for blocker in update_blockers(new, msgspec.structs.replace(service, next=version)):
        yield f"{service.name} was updated although it {blocker.why}"

"""The part of an engine step that concerns one service. It corresponds to Swarm's orchestrators and task reaper.

`engine.step` calls `reconcile_service` before the scheduler, to create and stop tasks, and `finalize_service` after it, to
describe the progress, set timers and delete old tasks. Both look only at the marked slots (`state.dirty`), unless a rule
needs the whole service.
"""

from __future__ import annotations

from typing import assert_never

import msgspec

from stackd.base.ids import ServiceId
from stackd.engine.admit.commands.services.one_offs import remove_if_expired, retire_if_finished
from stackd.engine.admit.commands.services.queued_updates import apply_pending_version
from stackd.engine.orchestrate import deployed_jobs, global_service, jobs, replicated, stopped, triggered_jobs
from stackd.engine.orchestrate.lifecycle import advance_slot
from stackd.engine.orchestrate.member_waits import record_awaited
from stackd.engine.orchestrate.suspension import suspend_for_databases
from stackd.engine.orchestrate.unhealthy import withdraw_unhealthy
from stackd.engine.outcome.deadlines import enforce_deadline, watch_deadline
from stackd.engine.outcome.write_checks import begin_write_check, review_write_check
from stackd.engine.schedule.stuck_tasks import has_no_suitable_node
from stackd.engine.slots import reaper
from stackd.engine.slots.canary_state import stable_version, unfinished_canary
from stackd.engine.slots.crash_loops import schedule_crash_loop_check
from stackd.engine.slots.nodes.orphans import orphan_lost
from stackd.engine.slots.ordering.restart_order import is_restart_due, restarting_dependencies
from stackd.engine.slots.ordering.start_order import has_started, waits_for_dependencies
from stackd.engine.slots.ordering.stop_order import databases_holding_update, is_update_due
from stackd.engine.slots.ordering.update_order import is_update_blocked, still_waits
from stackd.engine.slots.readiness import schedule_stability_check
from stackd.engine.slots.releases.port_waits import find_port_wait
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.volumes.locations import reconcile_volumes
from stackd.engine.state.dirty import Dirty, slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState
from stackd.engine.update.canary import check_canary, fill_canary
from stackd.engine.update.first_start import watch_first_tasks
from stackd.engine.update.rollout import count_failures
from stackd.engine.update.rollout_messages import update_rollout_message
from stackd.engine.update.updater import suspend_update, update
from stackd.spec.stack import ServiceMode


def reconcile_service(draft: Draft, dirty: Dirty, service_id: ServiceId) -> None:
    """Settle which version a service should run, and move its tasks towards that version."""
    service = draft.services.get(service_id)
    if service is None:
        return
    service = _apply_queued_version(draft, dirty, service)
    service = review_write_check(draft, service)
    if _is_stopped(service):
        stopped.reconcile(SlotSet(draft, service, dirty.services[service_id]))
        return
    if not service.is_shutting_down:
        service = _check_canary_and_deadline(draft, dirty, service)
    if _has_canary(draft, service):
        _reconcile_beside_canary(draft, dirty, service)
        if _has_canary(draft, service):  # otherwise the canary has just ended, and the rolling update begins at once
            return
    if service.iteration:  # only jobs have iterations
        service = _with_current_run(draft, dirty, service)
    _reconcile_tasks(SlotSet(draft, service, dirty.services[service_id]), dirty)


def _apply_queued_version(draft: Draft, dirty: Dirty, service: Service) -> Service:
    """Make a version that has waited for the service's dependencies the current one, if it may be, and return the service."""
    if service.next is None or service.removing:
        return service
    service = apply_pending_version(draft, dirty, service)
    if service.is_triggered:  # its new version waits for the end of a run, which `_advance_run` notices
        return service
    if service.next is not None:
        dirty.waiting.add(service.id)
    return service


def _is_stopped(service: Service) -> bool:
    """Return True if `stackd stop` decides a service's tasks. Removed services and triggered jobs have their own rules."""
    if service.is_shutting_down or service.is_triggered:
        return False
    return service.stop is not None


def _check_canary_and_deadline(draft: Draft, dirty: Dirty, service: Service) -> Service:
    """Take the failure action of an update whose canary has failed or whose deadline has passed, and return the service."""
    has_failed = check_canary(draft, service) or enforce_deadline(draft, service)
    if not has_failed:
        return service
    dirty.mark([service.id])
    return draft.services.get(service.id) or service  # the failure may have rolled it back


def _has_canary(draft: Draft, service: Service) -> bool:
    if service.is_shutting_down:
        return False
    return unfinished_canary(draft, service) is not None


def _reconcile_tasks(slots: SlotSet, dirty: Dirty) -> None:
    """Restart a service's ended tasks, scale it, and advance its rolling update."""
    draft = slots.draft
    service = slots.service
    reconcile_volumes(slots)
    if service.is_shutting_down:
        reaper.remove_all(slots)
        return
    if service.iteration:
        jobs.end_earlier_iterations(slots)
    if deployed_jobs.is_winding_down(service):
        deployed_jobs.wind_down(slots)
        orphan_lost(slots)
        return

    # Failures count before anything restarts, because a failed update may roll the service back, or hold its restarts.
    count_failures(slots)
    current = begin_write_check(draft, draft.services.get(service.id) or service)
    if current != service:
        slots = SlotSet(draft, current, None)
    _restart_and_evict(slots)

    if current.is_triggered:
        _advance_run(slots, dirty)
        return
    if not _may_have_tasks(slots, dirty, current):
        return
    had_tasks = has_started(draft, current)
    _scale(slots)
    _advance_update(slots, dirty)
    if not had_tasks or current.data_at_stop:  # no task is replaced, so the updater would not watch the new ones
        watch_first_tasks(slots)


def _reconcile_beside_canary(draft: Draft, dirty: Dirty, service: Service) -> None:
    """Keep a service's regular replicas on the previous spec, and run its canary tasks with the new one."""
    slots = SlotSet(draft, stable_version(service), dirty.services[service.id], hides_canaries=True)
    reconcile_volumes(slots)
    _restart_and_evict(slots)
    may_create = _may_have_tasks(slots, dirty, service)
    if may_create:
        _scale(slots)
    suspend_update(slots)
    if may_create and _must_update_wait(draft, service):
        dirty.held_updates.add(service.id)
        may_create = False
    fill_canary(draft, service, may_create=may_create)


def _restart_and_evict(slots: SlotSet) -> None:
    """Apply the rules for existing tasks: stops before a database, restarts, evictions and lost nodes."""
    suspend_for_databases(slots)
    for slot in slots.draft.budgeted(slots.service.id, slots):
        advance_slot(slots, slot)
    orphan_lost(slots)


def _may_have_tasks(slots: SlotSet, dirty: Dirty, service: Service) -> bool:
    """Return False if a service has no tasks and must wait for its dependencies, and mark it as waiting then."""
    if not has_started(slots.draft, service):
        if find_port_wait(slots.draft, service):  # only a task can end that wait
            service = msgspec.structs.replace(service, next=None)
        if waits_for_dependencies(slots.draft, service) or is_update_blocked(slots.draft, service):
            dirty.waiting.add(service.id)
            return False
        slots.widen()  # the service gets its first tasks, so all slots are needed
    elif service.data_at_stop:
        slots.widen()  # some replicas may still wait for their first task
    return True


def _scale(slots: SlotSet) -> None:
    """Create and remove tasks until the service has as many as its mode asks for."""
    match slots.service.settings.mode:
        case ServiceMode.REPLICATED:
            replicated.reconcile(slots)
        case ServiceMode.GLOBAL:
            global_service.reconcile(slots)
        case ServiceMode.REPLICATED_JOB:
            jobs.reconcile_replicated(slots)
        case ServiceMode.GLOBAL_JOB:
            jobs.reconcile_global(slots)
        case other:
            assert_never(other)


def _advance_update(slots: SlotSet, dirty: Dirty) -> None:
    """Advance a service's rolling update, unless it has to wait before it begins."""
    draft = slots.draft
    service = slots.service
    if _must_update_wait(draft, service):
        dirty.held_updates.add(service.id)
        return
    if _may_have_waited(draft, service):  # another service's change ends that wait, and marks none of these slots
        slots.widen()
    update(slots)


def _must_update_wait(draft: Draft, service: Service) -> bool:
    """Return True if a restart waits for the service's dependencies, or any update for its databases."""
    return bool(restarting_dependencies(draft, service) or databases_holding_update(draft, service))


def _may_have_waited(draft: Draft, service: Service) -> bool:
    """Return True if an update has yet to begin, and is of a kind that `_must_update_wait` can delay."""
    if is_restart_due(draft, service):
        return True
    return bool(service.settings.stops_before) and is_update_due(draft, service)


def _with_current_run(draft: Draft, dirty: Dirty, job: Service) -> Service:
    """Bring the record of a job's run up to date with its settings and the time, and return the job."""
    iteration = job.iteration
    if job.is_triggered or job.runs is not None:
        job = triggered_jobs.with_current_version(draft, triggered_jobs.with_current_schedule(draft, job))
    if job.iteration != iteration:
        dirty.mark([job.id])
    if job.one_off is not None:
        return remove_if_expired(draft, dirty, job)
    return deployed_jobs.enforce_timeout(draft, dirty, job)


def _advance_run(slots: SlotSet, dirty: Dirty) -> None:
    """Advance the current run of a scheduled or manually started job."""
    draft = slots.draft
    triggered_jobs.reconcile(slots)
    job = draft.services.get(slots.service.id) or slots.service
    if job.one_off is not None:
        retire_if_finished(draft, dirty, job)
    elif job.next is not None and not triggered_jobs.is_mid_run(draft, job):
        draft.more[job.id] = None  # a new version has waited for the end of this run
    elif _run_awaits_dependencies(draft, job):
        dirty.waiting.add(job.id)


def _run_awaits_dependencies(draft: Draft, job: Service) -> bool:
    run = triggered_jobs.current_run(job)
    if run is None or run.result is not None:
        return False
    if not job.settings.depends_on:
        return False
    if has_started(draft, job):
        return False
    return still_waits(draft, job)


def mark_changed_slots(draft: Draft, dirty: Dirty) -> None:
    """Mark the replica slots whose tasks have uncommitted changes, so that the task reaper and the convergence checks look at
    them. A slot that only got its first task is skipped, unless no node is suitable for that task.
    """
    for key in draft.changed_tasks():
        task = draft.tasks.get(key)
        if task is None or task.service_id not in dirty.services:
            continue
        slot = slot_key(task)
        is_first = task.desired <= TaskState.COMPLETE and (task.service_id, *slot) in draft.opened
        if not is_first or has_no_suitable_node(draft.status_of(task.id)):
            dirty.mark_slot(task.service_id, slot)
    for key in draft.changed(Rollout):
        rollout = draft.rollouts.get(key)
        if rollout is None or rollout.service_id not in dirty.services:
            continue
        before = draft.former(Rollout, key)
        if before is None or before.state is not rollout.state:
            dirty.mark([rollout.service_id])  # the rollout state affects how failures in all slots are judged


def finalize_service(draft: Draft, dirty: Dirty, service_id: ServiceId) -> None:
    """Record what a service's update waits for, set the service's timers, and delete the tasks that are no longer kept."""
    service = draft.services.get(service_id)
    if service is None:
        return
    record_awaited(draft, service)
    withdraw_unhealthy(draft, service)
    update_rollout_message(draft, service)
    slots = _slots_to_finalize(draft, dirty, service)
    schedule_stability_check(slots)
    schedule_crash_loop_check(slots)
    watch_deadline(draft, service)
    reaper.reap(slots)
    if service_id not in draft.services:  # the reaper has deleted it with its last task
        dirty.garbage = True

    # A dependency that was reconciled after this service may have ended its wait.
    if service_id in dirty.held_updates and not _must_update_wait(draft, service):
        draft.more[service_id] = None
    if service_id in dirty.waiting and not still_waits(draft, service):
        draft.more[service_id] = None


def _slots_to_finalize(draft: Draft, dirty: Dirty, service: Service) -> SlotSet:
    if service.id in dirty.stability_due:  # that timer doesn't say which task has become stable
        return SlotSet(draft, service, None)
    return SlotSet(draft, service, reaper.with_removed_slots(draft, service, dirty.services[service.id]))

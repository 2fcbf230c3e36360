"""Stops the tasks of a dependent when its database is ready to stop, and decides when they return (design/releases).

A suspended replica gets a task of the version that it ran, which is prepared but not started. Usually the dependent's update
replaces that task. Otherwise it starts, so that no failure of the release leaves the dependent down.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.time import SECOND, Duration, Instant, after
from stackd.engine.slots.canary_state import unfinished_canary
from stackd.engine.slots.health import FAILED, ConditionKind, service_condition
from stackd.engine.slots.jobs.attempts import migrations_using
from stackd.engine.slots.ordering.stop_order import (
    awaited_dependents,
    databases_of,
    dependents_stopping_first,
    has_queued_spec,
    is_being_updated,
    is_ready_to_stop,
    runs_program,
    tasks_due_to_stop,
)
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.slots.slot_set import SlotSet, task_name
from stackd.engine.slots.slots import Slot, accepts_tasks, is_live, task_eviction_reason
from stackd.engine.state.dirty import Dirty, slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.outcomes import ServiceOutcome
from stackd.engine.state.status import Rollout, TaskStatus
from stackd.engine.state.values import StartGate
from stackd.engine.state.view import View
from stackd.engine.update.versions import earlier_version

UPDATE_WAIT = Duration(30 * SECOND)
"""Time after its database's return for which a suspended replica waits for its new version, as during a migration. Then the old
version runs meanwhile.
"""


def suspend_for_databases(slots: SlotSet) -> None:
    """Suspend the replicas that are due to stop, if one of the service's databases is ready to stop."""
    draft = slots.draft
    service = draft.services.get(slots.service.id) or slots.service  # beside a canary, the slots have the earlier version
    if not service.submitted.settings.stops_before:
        return
    database = next((other for other in databases_of(draft, service) if is_ready_to_stop(draft, other)), None)
    if database is None:
        return
    if awaited_dependents(draft, service) or any(migrations_using(draft, service, draft.next_version)):
        return
    slots.widen()
    due = [task for task in slots.visible(tasks_due_to_stop(draft, service)) if is_live(task)]
    for task in draft.budgeted(service.id, sorted(due, key=lambda task: (task.version, task.id))):
        slot = slots.get(slot_key(task))
        if slot is not None and task in slot.live:
            _suspend(slots, slot, task, f"stops before {database.name}")


def _suspend(slots: SlotSet, slot: Slot, task: Task, reason: str) -> None:
    draft = slots.draft
    own = slots
    if (version := earlier_version(slots.service, task)) is not None:
        own = slots.at_version(version, task.revision)
    is_evicted = bool(task_eviction_reason(draft, task))
    if not accepts_tasks(draft, own.service, own.wanted.spec, slot.key):
        return  # its eviction stops it
    if is_evicted and not may_restart(draft, replace(task, is_displaced=True)):
        return
    slots.change(task, is_displaced=is_evicted)
    for other in slot.live:
        end = slots.stop if runs_program(draft, other) else slots.remove
        end(other, reason)
    gate = StartGate(not_before=draft.now, after=task.id)
    successor = own.create_task(slot.key, reason, held=True, restarts=task.restarts, failures=task.failures, gate=gate)
    own.change(successor, is_suspended=True)
    draft.event("task.suspended", task_name(slots.service, task), reason, stack=slots.service.stack)


def stays_suspended(slots: SlotSet, task: Task) -> bool:
    """Return True while a suspended replica waits for its databases, or for its new version. Set a timer for the latter."""
    draft = slots.draft
    service = draft.services.get(slots.service.id) or slots.service
    databases = databases_of(draft, service)
    if any(_is_away(draft, database) for database in databases):
        return True
    if not _expects_new_version(slots, service, task):
        return False
    rollouts = filter(None, (draft.rollouts.get(database.id) for database in databases))
    until = after(max((task.created_at, *(rollout.progress_at for rollout in rollouts))), UPDATE_WAIT)
    draft.wake(until, service.id)
    return until > draft.now


def _is_away(view: View, database: Service) -> bool:
    if is_ready_to_stop(view, database):
        return True
    if is_being_updated(view, database) and unfinished_canary(view, database) is None:
        return True
    return any(not is_live(task) and runs_program(view, task) for task in view.each_task_of_service(database.id))


def _expects_new_version(slots: SlotSet, service: Service, task: Task) -> bool:
    if not has_queued_spec(service) and slots.wanted.is_up_to_date(task):
        return False
    condition = service_condition(slots.draft, service, set())
    return condition is None or (condition.health != FAILED and condition.kind is not ConditionKind.PAUSED)


def review_ordered_stops(draft: Draft, dirty: Dirty) -> None:
    """Forget the stops that are no longer wanted. If anything has changed, reconcile both sides of the others once more, so
    that the order of the services within a step doesn't matter.
    """
    reconciled = [task for task in draft.tasks_in_ordered_stop() if task.service_id in dirty.services]
    for task in reconciled:
        if task.ready_to_stop_at and task.id not in draft.ready_to_stop and not draft.full:
            draft.put(replace(task, ready_to_stop_at=Instant(0)))
    waiting = (*reconciled, *draft.tasks_with_held_eviction())
    if not waiting:
        return
    if not any(draft.changed(kind) for kind in (Service, Task, TaskStatus, Rollout, ServiceOutcome)):
        return
    for task in waiting:
        service = draft.services.get(task.service_id)
        if service is None or service.id not in dirty.services:
            continue
        if task.ready_to_stop_at or task.is_suspended or service.submitted.settings.stops_before:
            draft.more[service.id] = None
        if task.ready_to_stop_at:
            draft.more.update(dict.fromkeys(dependent.id for dependent in dependents_stopping_first(draft, service)))

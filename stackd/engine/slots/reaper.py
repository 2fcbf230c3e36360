"""The task reaper: deletes removed tasks, excess task history, removed services, and unreferenced task specs and config or
secret data (semantics 11).

The newest task of a replica slot is always kept, so that a permanently failed replica is not started again.
"""

from __future__ import annotations

from collections.abc import Iterable, Set

import msgspec

from stackd.base.ids import BlobDigest, SpecDigest, TaskId
from stackd.base.time import MINUTE, Duration, Instant, after
from stackd.engine.slots.fence import fence_end
from stackd.engine.slots.ordering.stop_order import is_ready_to_stop, waits_for_dependents
from stackd.engine.slots.releases.manifest_retention import entry_has_space, retain_manifests
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, is_live
from stackd.engine.slots.started_tasks import has_run, may_have_run
from stackd.engine.state.dirty import CONTENT, DEADLINE, Scope, slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Blob, Cluster, Service, SpecRow, Task
from stackd.engine.state.model.containers import ReplicaContainers
from stackd.engine.state.status import Rollout, TaskStatus
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.view import View

DEFAULT_HISTORY = 5
"""Task history limit per slot, including the live task, used until the cluster record exists."""

STAGED_CONTENT_TTL = Duration(10 * MINUTE)
"""Time for which uploaded specs, configs and secrets wait for their deployment before garbage collection checks them again."""


def with_removed_slots(draft: Draft, service: Service, scope: Scope) -> Scope:
    """Return the replica slots to reconcile (`scope`), adding those with tasks marked for removal if one of the service's
    timers has expired.

    The record of a task that must never run twice is kept until its unreachable node has surely stopped it. Only a timer
    signals that moment, not a report.
    """
    if scope is None or DEADLINE not in scope:
        return scope
    return scope | {slot_key(task) for task in draft.tasks_to_remove(service.id)}


def remove_all(slots: SlotSet) -> None:
    """Mark all tasks of a removed service for removal. Do nothing if only some replica slots are being reconciled, because an
    earlier full reconciliation has marked the tasks, unless it had to wait for dependents.
    """
    if is_ready_to_stop(slots.draft, slots.service):
        slots.widen()
    if slots.scope is not None:
        return
    for task in slots.draft.budgeted(slots.service.id, [task for slot in slots for task in slot.tasks]):
        if not (is_live(task) and waits_for_dependents(slots, task)):
            slots.remove(task, "the service was removed")


def reap(slots: SlotSet) -> None:
    """Delete the service's obsolete task records, and delete a removed service once it has no tasks."""
    draft, service = slots.draft, slots.service
    in_scope = slots.in_scope()
    for task in draft.budgeted(service.id, [task for slot in in_scope for task in slot.tasks if not is_live(task)]):
        _end_unplaced(draft, task)
        if task.desired is TaskState.REMOVE and _may_delete(draft, task):
            _delete_task(draft, task)
        elif task.desired is TaskState.REMOVE:
            draft.wake(fence_end(draft, task), service.id)
    if not service.is_shutting_down:
        _trim_history(draft, service, in_scope)
    elif not draft.has_tasks(service.id):
        for record in draft.containers_of_service(service.id):
            draft.delete(ReplicaContainers, record.key)
        draft.delete(Rollout, service.id)
        draft.delete(Service, service.id)
        draft.event("service.removed", service.name, "the service and all its tasks were removed", stack=service.stack)


def _end_unplaced(draft: Draft, task: Task) -> None:
    """Mark a task as shut down if it was stopped before it was assigned to a node."""
    status = draft.status_of(task.id)
    if status.state < TaskState.ASSIGNED:
        draft.put(
            msgspec.structs.replace(
                status, state=TaskState.SHUTDOWN, at=draft.now, message="stopped before it was scheduled", error="", reason=""
            )
        )


def _may_delete(view: View, task: Task) -> bool:
    """Return True if a task's record can be deleted because the task will never run again. If it must never run twice at once
    and its node is unreachable, the node must also have had time to stop it.
    """
    state = view.status_of(task.id).state
    return (is_terminal(state) or state < TaskState.ASSIGNED) and fence_end(view, task) <= view.now


def _delete_task(draft: Draft, task: Task) -> None:
    draft.delete(Task, task.id)
    draft.delete(TaskStatus, task.id)


def _trim_history(draft: Draft, service: Service, slots: Iterable[Slot]) -> None:
    limit = _history_limit(draft, service)
    for slot in slots:
        if len(slot.tasks) <= limit:
            continue
        tasks = [task for task in slot.tasks if task.id in draft.tasks]
        surplus = len(tasks) - limit
        starting = (task for task in slot.live if draft.status_of(task.id).state <= TaskState.STARTING)
        kept = {slot.latest.id, *(task.replaces for task in starting)}  # they return if their successor can't start
        if baseline := _needed_baseline(draft, service, tasks):
            # Without the later tasks, the baseline's version would seem to be the last that has had the data open.
            kept.update(baseline, _last_to_open_data(draft, tasks))
        for task in tasks:
            if surplus > 0 and task.id not in kept and not is_live(task) and _may_delete(draft, task):
                _delete_task(draft, task)
                surplus -= 1


def _needed_baseline(view: View, service: Service, tasks: list[Task]) -> list[TaskId]:
    """Return the task from whose stop a write check would count, until a later version has worked or the old one is back."""
    if service.previous is None or current_rollout(view, service) is None:
        return []
    old = (task for task in tasks if task.spec == service.previous.spec)
    return [task.id for task in old if view.status_of(task.id).baseline is not None][-1:]


def _last_to_open_data(view: View, tasks: list[Task]) -> list[TaskId]:
    """Return the last ended task that has run its program, and the last one that may have. Usually they are the same."""
    ended = [task for task in tasks if is_terminal(view.status_of(task.id).state)]
    certain = [task.id for task in ended if has_run(view.status_of(task.id))]
    possible = [task.id for task in ended if may_have_run(view, task)]
    return certain[-1:] + possible[-1:]


def _history_limit(view: View, service: Service) -> int:
    """Return the number of task records to keep per slot. With `max_attempts`, all attempts are kept, as in SwarmKit."""
    row = view.specs.get(service.spec)
    attempts = row.spec.restart.max_attempts if row is not None else 0
    cluster: Cluster | None = view.cluster
    limit = cluster.history_limit if cluster is not None else DEFAULT_HISTORY
    return attempts + 1 if attempts else max(limit, 1)


def collect_content(draft: Draft, needed_revisions: Set[str]) -> None:
    """Garbage-collect the task specs and the config or secret data (blobs) that are no longer referenced, except those uploaded
    recently for a deployment that has yet to happen.

    Specs are referenced by tasks, kept containers, retained past deployments and current, previous or queued service versions.
    Blobs are referenced by specs, configs, secrets and retained past deployments.

    A deployment doesn't upload a spec that is already stored. If that spec is collected first, the deployment is rejected with
    `deploy.content.missing`, and its sender uploads the spec and tries again.
    """
    specs: set[SpecDigest] = {task.spec for task in draft.tasks.values()}
    specs.update(container.spec for record in draft.replica_containers.values() for container in record.containers)
    for service in draft.services.values():
        specs.add(service.spec)
        if service.previous is not None:
            specs.add(service.previous.spec)
        specs.add(service.submitted.spec)
    blobs: set[BlobDigest] = {row.digest for row in draft.configs.values()}
    blobs.update(row.digest for row in draft.secrets.values())
    expired = retain_manifests(draft, needed_revisions, specs, blobs)
    young = draft.now - STAGED_CONTENT_TTL
    spared: list[Instant] = []
    for row in list(draft.specs.values()):
        named = row.digest in specs
        if named or (row.staged_at > young and row.digest not in expired):
            blobs.update(ref.digest for ref in (*row.spec.container.configs, *row.spec.container.secrets))
            spared += () if named else (row.staged_at,)
        elif entry_has_space(draft):
            draft.delete(SpecRow, row.digest)
    for blob in list(draft.blobs.values()):
        if blob.digest in blobs:
            continue
        if blob.staged_at > young:
            spared.append(blob.staged_at)
        elif entry_has_space(draft):
            draft.delete(Blob, blob.digest)
    if spared:
        draft.wake(after(min(spared), STAGED_CONTENT_TTL), CONTENT)

"""The first start of a release that has no task to replace, as after `stackd stop`, a change, and `stackd start`.

The updater finds no outdated replica then. So `engine.reconcile` calls `watch_first_tasks`, which starts a rollout anyway, so
that the failure action applies.

When a failed update pauses, replicas normally return to the old version. A replica can't return if the release has *opened* its
volume, that is, run on it, because the release may have converted the data. So with `failure_action: pause`, only a first batch
of the replicas with volumes starts. `engine.orchestrate.fill` leaves the other slots empty until the version is proven or the
update pauses.

The waiting slots don't run the old version meanwhile, because people stop a service to convert its data. The one exception is
a replicated database whose first batch doesn't become ready without the other members (`for_needed_member`).

`stackd stop` deletes the tasks. So `Service.data_at_stop` records the last working version, and the slots whose data another
version has opened (design/services).
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from stackd.engine.slots.ordering.start_order import desired_task_count
from stackd.engine.slots.readiness import has_converged, has_proof, is_running_and_healthy, monitor_end
from stackd.engine.slots.rollout_state import active_rollout, current_rollout
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import accepts_tasks, is_live, is_unplaceable
from stackd.engine.slots.volumes.data_at_stop import data_before_release
from stackd.engine.slots.volumes.data_guard import may_replica_return
from stackd.engine.state.dirty import SlotKey, slot_key
from stackd.engine.state.model import Service
from stackd.engine.state.services.member_groups import has_members
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View
from stackd.engine.update.rollout import put_rollout, start_rollout
from stackd.spec.stack import FailureAction


def watch_first_tasks(slots: SlotSet) -> None:
    """Start and maintain the rollout of a release whose tasks replace no old tasks."""
    draft = slots.draft
    service = slots.service
    total = _replica_count(slots)
    if total and _is_untried(draft, service):
        start_rollout(draft, service, RolloutState.UPDATING, "update in progress", total=total)
    elif rollout := active_rollout(draft, service):
        put_rollout(draft, rollout, total=rollout.total or total)  # a resumed update begins with a total of 0

    if total and service.data_at_stop and not _may_return_to_stopped_version(draft, service):
        draft.put(replace(service, data_at_stop=None))
    if slots.awaits_proof and not _is_on_trial(draft, service):
        # This pass has left slots empty to wait for the first batch. That wait has just ended, so another pass must fill them.
        draft.more[service.id] = None


def _may_return_to_stopped_version(view: View, service: Service) -> bool:
    """Return True while an unfinished update could return replicas to the version in `Service.data_at_stop`."""
    return current_rollout(view, service) is not None and data_before_release(service) is not None


def _replica_count(slots: SlotSet) -> int:
    if slots.service.data_at_stop:
        return desired_task_count(slots.draft, slots.service)  # includes the slots that are left empty for now
    return sum(bool(slot.live) for slot in slots)


def waits_for_first_batch(slots: SlotSet, key: SlotKey) -> bool:
    """Return True if the slot `key` stays empty for now, because `parallelism` other replicas are trying the release."""
    service = slots.service
    config = service.settings.update
    data = data_before_release(service)
    if data is None or key in data.opened:
        return False  # the slot has no untouched data to protect
    # The wait keeps volumes unopened so that a pause can return their replicas to the old version. `rollback` may start the old
    # version on an opened volume too, and `continue` never returns to the old version.
    if config.failure_action is not FailureAction.PAUSE:
        return False
    if not config.parallelism:
        return False  # all replicas start together
    if not _is_on_trial(slots.draft, service):
        return False
    return _first_batch_size(slots, data.opened) >= config.parallelism


def _first_batch_size(slots: SlotSet, opened: Iterable[SlotKey]) -> int:
    """Count the slots that are trying the release: those that have a task, and the `opened` ones, which needn't wait.

    A slot without a node doesn't count, or it would keep all other replicas from starting.
    """
    view = slots.draft
    service = slots.service
    has_node: dict[SlotKey, bool] = {}
    for key in opened:
        number, _ = key
        if number <= service.settings.replicas:  # the service may have been scaled down since
            has_node[key] = accepts_tasks(view, service, slots.wanted.spec, key)
    for task in view.each_task_of_service(service.id):
        if is_live(task):
            has_node[slot_key(task)] = not is_unplaceable(view, task)
    return sum(has_node.values())


def for_needed_member(slots: SlotSet, key: SlotKey) -> SlotSet | None:
    """Return the slots at the previous version if the waiting replica `key` must start after all, and otherwise None.

    The members of a replicated database may need a quorum to become ready. So if a task of the first batch isn't ready after
    `monitor`, the other members start with the version that worked.
    """
    draft = slots.draft
    service = slots.service
    if service.previous is None or not has_members(draft, service):
        return None
    unready = (task for slot in slots for task in slot.live if not is_running_and_healthy(draft, task))
    start_times = (draft.status_of(task.id).started_at for task in unready)
    unready_since = min(filter(None, start_times), default=None)
    if unready_since is None:
        return None
    due = monitor_end(draft, service, unready_since)
    if due > draft.now:
        draft.wake(due, service.id)
        return None
    earlier = slots.at_version(service.previous, service.revision)
    if not may_replica_return(draft, service, earlier.wanted.spec, key):
        return None
    return earlier


def _is_on_trial(view: View, service: Service) -> bool:
    """Return True if a release's rollout is yet to begin, or is running and hasn't proven the version."""
    if _is_untried(view, service):
        return True
    rollout = active_rollout(view, service)
    return rollout is not None and not has_proof(rollout)


def _is_untried(view: View, service: Service) -> bool:
    """Return True if a new spec follows a version that worked, and has neither worked itself nor had a rollout."""
    if service.iteration:
        return False  # a job has no rolling update
    previous = service.previous
    if previous is None or previous.is_unproven:
        return False  # a failure action would have nothing to go back to
    if previous.spec == service.spec:
        return False
    if service.has_worked or has_converged(view, service):
        return False
    rollout = view.rollouts.get(service.id)
    return rollout is None or rollout.spec_version != service.spec_version

"""The first start of a release that has no task to replace, as after `stackd stop` (design/054).

It counts as an update, so that its failure action applies. A pause returns no older version to a volume that the release has
opened, so replicas with volumes wait until a first batch has proven it.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.time import Instant
from stackd.engine.slots.ordering.start_order import desired_task_count
from stackd.engine.slots.readiness import has_converged, has_proof, is_running_and_healthy, monitor_end
from stackd.engine.slots.rollout_state import active_rollout, current_rollout
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import accepts_tasks, is_live, is_unplaceable
from stackd.engine.slots.volumes.data_at_stop import data_before_release
from stackd.engine.state.dirty import SlotKey, slot_key
from stackd.engine.state.model import Service
from stackd.engine.state.services.member_groups import has_members
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View
from stackd.engine.update.rollout import put_rollout, start_rollout
from stackd.spec.stack import FailureAction


def watch_first_tasks(slots: SlotSet) -> None:
    """Start the rollout of an untried release, fill the replicas that waited for its proof, and forget the stop at its end."""
    draft, service = slots.draft, slots.service
    total = desired_task_count(draft, service) if service.data_at_stop else sum(bool(slot.live) for slot in slots)
    if total and _is_untried(draft, service):
        start_rollout(draft, service, RolloutState.UPDATING, "update in progress", total=total)
    elif (resumed := active_rollout(draft, service)) is not None:
        put_rollout(draft, resumed, total=resumed.total or total)
    if service.data_at_stop and total and not (current_rollout(draft, service) and data_before_release(service)):
        draft.put(replace(service, data_at_stop=None))
    if slots.awaits_proof and not _is_on_trial(draft, service):
        draft.more[service.id] = None


def waits_for_first_batch(slots: SlotSet, key: SlotKey) -> bool:
    """Return True if an empty replica stays empty for now. The first batch begins with the data that is opened already."""
    view, service, config = slots.draft, slots.service, slots.service.settings.update
    data = data_before_release(service)
    is_staged = config.failure_action is FailureAction.PAUSE and config.parallelism
    if data is None or key in data.opened or not is_staged or not _is_on_trial(view, service):
        return False
    opened = (one for one in data.opened if one[0] <= service.settings.replicas)
    batch = {one: accepts_tasks(view, service, slots.wanted.spec, one) for one in opened}
    batch |= {slot_key(one): not is_unplaceable(view, one) for one in view.each_task_of_service(service.id) if is_live(one)}
    return sum(batch.values()) >= config.parallelism


def for_needed_member(slots: SlotSet) -> SlotSet | None:
    """Return the slots at the working version if members that are tried first don't become ready: they may lack a quorum."""
    draft, service = slots.draft, slots.service
    if service.previous is None or not has_members(draft, service):
        return None
    starts = (
        draft.status_of(one.id).started_at for slot in slots for one in slot.live if not is_running_and_healthy(draft, one)
    )
    draft.wake(due := min((monitor_end(draft, service, at) for at in starts if at), default=Instant(0)), service.id)
    return slots.at_version(service.previous, service.revision) if 0 < due <= draft.now else None


def _is_on_trial(view: View, service: Service) -> bool:
    rollout = active_rollout(view, service)
    return _is_untried(view, service) or (rollout is not None and not has_proof(view, rollout))


def _is_untried(view: View, service: Service) -> bool:
    previous, rollout = service.previous, view.rollouts.get(service.id)
    is_release = previous is not None and not previous.is_unproven and previous.spec != service.spec and not service.iteration
    is_tried = service.has_worked or has_converged(view, service) or (rollout and rollout.spec_version == service.spec_version)
    return is_release and not is_tried

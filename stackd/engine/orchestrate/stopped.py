"""The orchestrator of a stopped service: it has no tasks, except for the records of finished runs (design/services)."""

from __future__ import annotations

from stackd.engine.orchestrate import jobs
from stackd.engine.orchestrate.fill import empty_slot
from stackd.engine.orchestrate.stop_order import has_stopping_dependents
from stackd.engine.slots.nodes.orphans import orphan_lost
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, has_completed, spec_of, task_eviction_reason
from stackd.engine.slots.volumes.locations import reconcile_volumes
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState, has_process
from stackd.engine.state.view import View
from stackd.engine.update.rollout import open_rollout


def reconcile(slots: SlotSet) -> None:
    """Empty the slots, so that a start fills them whatever the restart policy is. Running tasks outlast their dependents."""
    draft, service = slots.draft, slots.service
    reconcile_volumes(slots)
    if service.iteration:
        jobs.end_earlier_iterations(slots)
    is_needed = has_stopping_dependents(draft, service)
    for slot in draft.budgeted(service.id, slots):
        if is_needed and (kept := [task for task in slot.live if _may_outlast(draft, task)]):
            for task in [task for task in slot.live if task not in kept]:
                slots.remove(task, "the service was stopped")
        elif _has_run_once(draft, service, slot):
            continue
        elif not service.iteration or not all(has_completed(draft, task) for task in slot.live):
            empty_slot(slots, slot, "the service was stopped")
    orphan_lost(slots)
    open_rollout(draft, service, outdated=0, switching=0)  # ends the update to a version that has been replaced


def _has_run_once(view: View, service: Service, slot: Slot) -> bool:
    """Return True if a replica with `restart: "no"` has finished its work. A seed must not overwrite what was restored during
    the stop. Under Compose's rules, a start runs it again.
    """
    if slot.live or service.iteration or slot.latest.spec != service.spec:
        return False
    spec = spec_of(view, service.spec)
    return spec.restart.fails_over and not spec.lifecycle and view.status_of(slot.latest.id).state is TaskState.COMPLETE


def _may_outlast(view: View, task: Task) -> bool:
    return has_process(view.status_of(task.id).state) and not task.is_canary and not task_eviction_reason(view, task)

"""The job orchestrators, for services whose tasks run to completion (semantics 7).

A replicated job completes one run per replica, at most `max_concurrent` at a time. A global job completes one run on every
node. A new spec starts a new iteration from scratch, whereas other settings apply to the current iteration. A failed run is
retried according to the restart policy. If the policy allows no retry, the slot is abandoned and the iteration can no longer
complete.
"""

from __future__ import annotations

from itertools import count, islice

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.engine.orchestrate.fill import empty_slot, fill_slot, pending_task_budget
from stackd.engine.slots.jobs.runs import runs_of, wanted_slots
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.state.dirty import SlotKey
from stackd.engine.state.task_state import TaskState

FIRST_SLOT: SlotKey = (1, NodeId(""))


def reconcile_replicated(slots: SlotSet, *, may_start: bool = True) -> None:
    """Start the missing runs of a replicated job up to its concurrency limit, and remove surplus runs."""
    service = slots.service
    runs = runs_of(slots.draft, service, slots.scope)
    wanted = service.settings.replicas
    if (skip := service.current_skip) is not None and skip.replicas > wanted:  # so that scaling up again runs the job
        slots.draft.put(replace(service, skipped_run=replace(skip, replicas=wanted)))
    missing = wanted - len(runs)
    if missing < 0:
        for slot in sorted(runs.active.values(), key=lambda slot: slot.key)[missing:]:
            del runs.active[slot.key]
            empty_slot(slots, slot, f"the job needs only {wanted} completions")
    starting = max(0, min(missing, (service.settings.max_concurrent or wanted) - runs.number_active))
    starting = min(starting, pending_task_budget(slots)) if may_start else 0
    unused = (key for number in count(1) if not runs.has_run(key := (number, NodeId(""))))
    _fill(slots, list(islice(unused, starting)))
    for slot in slots:
        if not runs.has_run(slot.key) and slot.key[0] > wanted:
            empty_slot(slots, slot, f"the job needs only {wanted} completions")


def reconcile_global(slots: SlotSet) -> None:
    """Run a global job once on every eligible node, including nodes that join later."""
    draft, service, scope = slots.draft, slots.service, slots.scope
    runs = runs_of(draft, service, scope)
    _fill(slots, [key for key in wanted_slots(draft, service, scope) if not runs.has_run(key)])
    for slot in slots:
        if slot.key[1] not in draft.nodes:
            empty_slot(slots, slot, "the node was removed")


def _fill(slots: SlotSet, keys: list[SlotKey]) -> None:
    slots.load(keys)
    for key in slots.draft.budgeted(slots.service.id, keys):
        fill_slot(slots, key)


def end_earlier_iterations(slots: SlotSet) -> None:
    """Stop the tasks of a job's earlier iterations. Those that had started are kept as history."""
    for slot in slots:
        for task in list(slot.tasks):
            if task.iteration == slots.service.iteration:
                continue
            if slots.draft.status_of(task.id).state >= TaskState.STARTING:
                slots.stop(task, "a new iteration of the job has started")
            else:
                slots.remove(task, "a new iteration of the job has started")

"""The replicated orchestrator: scales a service to its desired number of slots (semantics 4 and 5).

New tasks get the current spec immediately, so scaling up during an update bypasses the updater.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterator, Sequence
from itertools import count, islice

from stackd.base.ids import NodeId
from stackd.engine.slots.fill import empty_slot, fill_slot, pending_task_budget
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, is_finished
from stackd.engine.state.dirty import UNFILLED, SlotKey, slot_key
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View

_NO_NODE = NodeId("")


def reconcile(slots: SlotSet) -> None:
    """Create or remove tasks so that a replicated service has as many filled slots as replicas. A slot that is no longer needed
    also loses its task history.

    The replica count changes only with the service. So if only some slots are being reconciled, there is work only if one lost
    its task, or if an earlier Raft log entry had no room for all new tasks.
    """
    draft, service = slots.draft, slots.service
    if slots.scope is not None and UNFILLED not in slots.scope and not _has_lost_any(slots):
        return
    tasks = slots.visible(draft.tasks_of_service(service.id))
    up = {slot_key(task) for task in tasks if task.desired <= TaskState.COMPLETE}
    ended = [task for task in tasks if task.desired > TaskState.COMPLETE]
    present = slots.group_by_slot([task for task in ended if slot_key(task) not in up])
    kept = up | {slot.key for slot in present.values() if is_finished(draft, slot)}
    replicas = service.settings.replicas
    if len(kept) > replicas:
        present = slots.group_by_slot(tasks)
        kept = {slot.key for slot in choose_survivors(draft, [present[key] for key in sorted(kept)], replicas)}
    missing = list(islice(free_numbers(kept), max(0, replicas - len(kept))))
    surplus = [present[key] for key in sorted(present.keys() - kept - set(missing))]
    for slot in draft.budgeted(service.id, surplus):
        empty_slot(slots, slot, f"scaled to {replicas}")
    for key in draft.filling(service.id, missing[: pending_task_budget(slots)]):
        fill_slot(slots, key)


def _has_lost_any(slots: SlotSet) -> bool:
    """Return True if a replica slot being reconciled no longer has a task that should run, and needs a new one. Slots that are
    being removed do not count.
    """
    return any(
        not slot.live and not is_finished(slots.draft, slot) and slot.latest.desired is not TaskState.REMOVE
        for slot in slots.in_scope()
    )


def free_numbers(filled: Container[SlotKey]) -> Iterator[SlotKey]:
    """Yield the keys of the replica slots that are not in `filled`, without end, starting from the lowest slot number."""
    return (key for number in count(1) if (key := (number, _NO_NODE)) not in filled)


def choose_survivors(view: View, slots: Sequence[Slot], wanted: int) -> list[Slot]:
    """Return the `wanted` slots to keep when scaling down (semantics 5).

    Unscheduled slots and slots in the middle of an update are removed first, then slots on the most loaded nodes. Within a
    node, slots that are not running go first, then the highest numbers.
    """
    ordered = sorted(slots, key=lambda slot: (not _runs(view, slot), slot.key))
    on_node: Counter[NodeId] = Counter()
    ranked: list[tuple[int, int, Slot]] = []
    for position, slot in enumerate(ordered):
        tasks = slot.live or [slot.latest]
        node_id = tasks[0].node_id if len(tasks) == 1 else NodeId("")
        if node_id:
            on_node[node_id] += 1
        ranked.append((on_node[node_id] if node_id else len(slots) + 1, position, slot))
    ranked.sort(key=lambda each: each[:2])
    return [slot for _, _, slot in ranked[:wanted]]


def _runs(view: View, slot: Slot) -> bool:
    return any(view.status_of(task.id).state is TaskState.RUNNING for task in slot.live)

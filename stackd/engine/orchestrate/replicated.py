"""The replicated orchestrator: scales a service to its desired number of slots (semantics 4 and 5).

Scaling up bypasses the updater: new tasks get the current spec immediately, unless its update is paused.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterator, Sequence
from itertools import chain, count, islice
from typing import NamedTuple

from stackd.base.ids import NodeId
from stackd.engine.orchestrate.fill import empty_slot, fill_slot, pending_task_budget
from stackd.engine.slots.releases.ready_answers import awaits_old_answers
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, is_finished
from stackd.engine.state.dirty import UNFILLED, SlotKey, slot_key
from stackd.engine.state.nodes.constraints import spread_values
from stackd.engine.state.services.member_groups import is_guarded
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.volumes.outside_data import containers_with_data
from stackd.engine.update.fitness import Fitness, fitness_of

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
    if not service.settings.replicas and awaits_old_answers(draft, service):
        return
    tasks = slots.visible(draft.tasks_of_service(service.id))
    up = {slot_key(task) for task in tasks if task.desired <= TaskState.COMPLETE}
    ended = [task for task in tasks if task.desired > TaskState.COMPLETE]
    present = slots.group_by_slot([task for task in ended if slot_key(task) not in up])
    kept = up | {slot.key for slot in present.values() if is_finished(draft, slot)}
    replicas = service.settings.replicas
    if len(kept) > replicas:
        present = slots.group_by_slot(tasks)
        kept = {slot.key for slot in choose_survivors(slots, [present[key] for key in sorted(kept)], replicas)}
    # After a scale-down, the containers of a stopped service may belong to other slots than the first.
    with_containers = sorted({record.slot_key for record in draft.containers_of_service(service.id) if record.slot} - kept)
    unused = chain(with_containers, free_numbers(kept.union(with_containers)))
    missing = list(islice(unused, max(0, replicas - len(kept))))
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


class _Replica(NamedTuple):
    """A filled slot. `location` has its node's value for each spread preference, and then the node."""

    slot: Slot
    fitness: Fitness
    location: tuple[str, ...]
    has_data: bool


def choose_survivors(slots: SlotSet, filled: Sequence[Slot], wanted: int) -> list[Slot]:
    """Return the `wanted` slots to keep when scaling down: the fittest, spread evenly, with low numbers (semantics 5).

    Of equally fit ones, those with data in their containers come first. Members know each other by number, so they keep
    the lowest.
    """
    if is_guarded(slots.draft, slots.service):
        return sorted(filled, key=lambda slot: slot.key)[:wanted]
    view, preferences = slots.draft, slots.wanted.spec.placement.spread
    with_data = {data.slot for data in containers_with_data(view, slots.service)}
    replicas = []
    for slot in filled:
        node_id = (slot.live[0] if slot.live else slot.latest).node_id
        node, status = view.nodes.get(node_id), view.node_statuses.get(node_id)
        values = spread_values(preferences, node, status) if node is not None and status is not None else ()
        replicas.append(
            _Replica(slot, fitness_of(slots, slot, slot.live), (*values, node_id), has_data=slot.key[0] in with_data)
        )
    return [replica.slot for replica in _best_first(replicas, 0)[:wanted]]


def _best_first(replicas: list[_Replica], depth: int) -> list[_Replica]:
    """Sort replicas by fitness, and let equally fit ones take turns among the locations at each level from `depth` on."""
    groups: defaultdict[tuple[str, ...], list[_Replica]] = defaultdict(list)
    for replica in replicas:
        groups[replica.location[depth : depth + 1]].append(replica)
    if groups.keys() <= {()}:
        return sorted(replicas, key=lambda replica: (-replica.fitness, not replica.has_data, replica.slot.key))
    turns = {one.slot.key: turn for group in groups.values() for turn, one in enumerate(_best_first(group, depth + 1))}
    return sorted(
        replicas, key=lambda replica: (-replica.fitness, not replica.has_data, turns[replica.slot.key], replica.slot.key)
    )

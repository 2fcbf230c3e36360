"""The global orchestrator: runs one task of a service on every eligible node (semantics 6).

A node that joins or recovers gets its task immediately, outside any rolling update.
"""

from __future__ import annotations

from stackd.engine.orchestrate.fill import empty_slot, fill_slot
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import is_finished, is_paused, node_condition, node_eviction_reason, node_matches, nodes_in
from stackd.engine.state.model import Node


def reconcile(slots: SlotSet) -> None:
    """Create a task on each eligible node, and remove the tasks of nodes that left the cluster."""
    draft = slots.draft
    for node in draft.budgeted(slots.service.id, nodes_in(draft, slots.scope)):
        _reconcile_node(slots, node)
    for slot in slots:
        if slot.key[1] not in draft.nodes:
            empty_slot(slots, slot, "the node was removed")


def _reconcile_node(slots: SlotSet, node: Node) -> None:
    draft, slot = slots.draft, slots.get((0, node.id))
    if node_eviction_reason(draft, node.id):
        return  # its tasks have already been stopped
    if not node_matches(draft, slots.wanted.spec, node.id):
        for task in slot.live if slot else ():
            if task.held_since or (is_paused(draft, node.id) and task.spec == slots.service.spec):
                continue  # only the node changed, and it is paused or a migration needs the task
            slots.stop(task, "the node no longer satisfies the service's constraints")
        return
    if is_paused(draft, node.id) or node_condition(draft, node.id):
        return
    if slot is None or not (slot.live or is_finished(draft, slot)):
        fill_slot(slots, (0, node.id))

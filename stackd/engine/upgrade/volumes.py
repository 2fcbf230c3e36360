"""Converts the records of where data is, and of who has written it. Nothing changes on the nodes' disks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.engine.slots.slots import spec_of
from stackd.engine.slots.volumes.data_at_stop import data_before_release
from stackd.engine.slots.volumes.data_writers import COPIES_LISTED, program_of, writers_of
from stackd.engine.slots.volumes.locations import hold_volumes, is_node_lost
from stackd.engine.state.dirty import SlotKey
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.data_writers import OpenedCopy, Writer
from stackd.engine.state.status import Holder, Volume
from stackd.engine.state.task_state import is_terminal
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.engine.state.volumes.service_data import ServiceData
from stackd.engine.state.volumes.slot_volumes import has_slot_template, task_volumes, with_slot
from stackd.engine.state.volumes.task_data import holder_of
from stackd.engine.upgrade.conversion import Conversion, is_below

_VOLUMES_LEVEL = 2


def expand_slot_templates(view: View) -> Iterator[Conversion]:
    """Split each record that stackd 1.1 or earlier has kept under a slot template into one record for each replica.

    For example, node1's record `data-{{.Task.Slot}}`, held by replicas 1 and 3, becomes `data-1` and `data-3` on node1.
    """
    names = {copy.name for copy in view.volumes.values() if has_slot_template(copy.name) and not is_folder(copy.name)}
    for name in sorted(names):
        yield partial(_expand_template, name)


def _expand_template(template: str, draft: Draft) -> None:
    copies = list(draft.copies_of(template))
    all_holders = [holder for copy in copies for holder in copy.holders]
    for copy in copies:
        # A node without holders has outdated data, and the record doesn't say of which replica. So it gets a record without
        # holders for each of them, and the scheduler keeps them all off this node.
        names = {with_slot(template, holder.service, holder.slot) for holder in copy.holders or all_holders}
        if names <= {template}:
            continue  # no replica is known, or the template can't be expanded
        draft.delete(Volume, copy.key)
        for name in sorted(names):
            _put_expanded_copy(draft, copy, name)


def _put_expanded_copy(draft: Draft, original: Volume, name: str) -> None:
    """Record the volume `name` on the node of the unexpanded record `original`, with the holders whose slot gives `name`."""
    blank = replace(original, name=name, holders=(), backup=None, identity=None)  # a template had no backup or identity
    copy = draft.volumes.get(blank.key) or blank
    holders = set(copy.holders)
    holders.update(holder for holder in original.holders if with_slot(original.name, holder.service, holder.slot) == name)
    draft.put(replace(copy, holders=tuple(sorted(holders, key=lambda holder: (holder.service, holder.slot)))))


def track_existing_volumes(view: View) -> Iterator[Conversion]:
    """Record the node that stores each replica's volumes, except for replicas with tasks on several nodes or on a down node.

    Reconciliation alone would miss a task that is stopping, or whose node is removed in the leader's first step.
    """
    if not is_below(view, _VOLUMES_LEVEL):
        return
    by_holder: dict[Holder, list[tuple[Service, Task]]] = {}
    for task in view.tasks.values():
        service = view.services.get(task.service_id)
        if service is not None and task.node_id and not is_terminal(view.status_of(task.id).state):
            by_holder.setdefault(holder_of(service, task), []).append((service, task))
    for holder, entries in by_holder.items():
        if holder.slot and len({task.node_id for _, task in entries}) > 1:
            continue  # the slot is moving, and `reconcile_volumes` finds out which copy it uses
        for service, task in entries:
            if not is_node_lost(view, task.node_id):
                yield partial(hold_volumes, service=service, task=task, volumes=task_volumes(view, task))


def record_writers_of_stopped_services(view: View) -> Iterator[Conversion]:
    """Record the data that a release had opened when stackd 1.5 stopped its service, which deleted the tasks that show it."""
    for service in view.services.values():
        data = data_before_release(service)
        if data is not None and data.opened and service.name not in view.data_writers:
            yield partial(_record_writer, service, data.opened)


def _record_writer(service: Service, opened: Sequence[SlotKey], draft: Draft) -> None:
    program = program_of(spec_of(draft, service.spec))
    record = writers_of(draft, service)
    writers = list(record.writers)
    if not writers or not writers[-1].program.is_same(program):
        writers.append(Writer(program=program, submitted=service.spec_version))
    copies = {(copy.name, copy.node_id, copy.slot): copy for key in opened for copy in _copies_of_replica(draft, service, key)}
    copies |= {(copy.name, copy.node_id, copy.slot): copy for copy in writers[-1].copies}
    if copies:
        listed = tuple(copies.values())[:COPIES_LISTED]
        writers[-1] = replace(writers[-1], copies=listed, has_more=writers[-1].has_more or len(copies) > len(listed))
        draft.put(replace(record, writers=tuple(writers)))


def _copies_of_replica(view: View, service: Service, key: SlotKey) -> Iterator[OpenedCopy]:
    """Yield the copies that a replica opens. One whose node is unknown counts as being on every node."""
    slot, global_node = key
    holder = Holder(service=service.name, slot=slot)
    exclusive = ServiceData.of(view, service, spec_of(view, service.spec), slot).exclusive
    for name, is_on_node in sorted({(data.name, data.is_on_node) for data in exclusive}):
        node_id = NodeId("")
        if is_on_node:
            node_id = global_node or next((copy.node_id for copy in view.copies_of(name) if holder in copy.holders), node_id)
        yield OpenedCopy(name=name, node_id=node_id, slot=slot, at=service.updated_at)

"""Allocation of proxy endpoints: one IP address per ingress node on the network of each service that has routes.

The ingress proxy reaches the service's tasks from that address. Nothing is allocated while the cluster has no ingress node.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from stackd.base.ids import NodeId
from stackd.engine.allocate.allocate import networks_of
from stackd.engine.allocate.pick import Picker, Unaddressable
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Node, Service
from stackd.engine.state.routes import entry_ports, routes_of
from stackd.engine.state.status import Doorway
from stackd.spec.stack import ROUTES_LEVEL


def settle_doorways(draft: Draft, dirty: Dirty) -> None:
    """Allocate missing proxy endpoints for the dirty services, and release those of nodes that are no longer ingress nodes."""
    if draft.level < ROUTES_LEVEL or not (draft.changed(Node) or draft.entry_nodes()):
        return
    has_changed = any(entry_ports(draft.former(Node, id)) != entry_ports(draft.nodes.get(id)) for id in draft.changed(Node))
    ids: Iterable[str] = [row.id for row in draft.services.values()] if has_changed else dirty.services
    services = [row for id in ids if (row := draft.services.get(id)) is not None and not row.removing]
    routed = [service for service in services if routes_of(draft, service)]
    if not routed and not has_changed:
        return
    entries = [node.id for node in draft.entry_nodes() if entry_ports(node) is not None]
    if has_changed:
        _close(draft, entries)
    picker = Picker(draft)
    for service in routed if entries else ():
        _open(draft, service, entries, picker)
    picker.finish()


def _close(draft: Draft, entries: Sequence[NodeId]) -> None:
    for status in list(draft.network_statuses.values()):
        kept = tuple(doorway for doorway in status.doorways if doorway.node_id in entries)
        if kept != status.doorways:
            draft.put(msgspec.structs.replace(status, doorways=kept))


def _open(draft: Draft, service: Service, entries: Sequence[NodeId], picker: Picker) -> None:
    """Allocate proxy endpoints on the service's first network. A failure is retried when the service next changes."""
    try:
        for status in networks_of(draft, spec_of(draft, service.spec))[:1]:
            known = {doorway.node_id for doorway in status.doorways}
            for node in entries:
                if node not in known:
                    doorway = Doorway(node_id=node, attachment=picker.attach([status])[0])
                    status = msgspec.structs.replace(status, doorways=(*status.doorways, doorway))
                    draft.put(status)
    except Unaddressable:
        pass  # the statuses of the service's tasks report the error

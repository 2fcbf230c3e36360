"""Finds the nodes that have a volume which a stack file marks `external` (design/volumes). Read-only.

A user creates such a volume, so the cluster has no record of it before its first task. Only the nodes' descriptions list it.
"""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import unclaimed_copies
from stackd.engine.state.volumes.missing_volumes import restoring_service
from stackd.engine.state.volumes.persistent_volumes import is_generated_name, persistent_volumes
from stackd.engine.state.volumes.restore_history import data_history, is_new


def is_external(view: View, service: Service, volume: str) -> bool:
    stack = view.stacks.get(service.stack)
    return stack is not None and volume in stack.external_volumes


def nodes_listing(view: View, volume: str) -> set[NodeId]:
    """Return the nodes that have a volume of this name which stackd hasn't marked, or that can't tell."""
    listings = ((status.id, status.description.unmarked_volumes) for status in view.node_statuses.values())
    return {node_id for node_id, names in listings if names is None or volume in names}


def must_be_found(view: View, service: Service, volume: str) -> bool:
    """Return True if a volume is external, and nothing but the nodes' listings says where its data comes from."""
    if not is_external(view, service, volume) or not is_new(view, volume):
        return False
    if "{{" in volume or is_generated_name(volume):  # nodes list no anonymous volume, but an imported project may name one
        return False
    if unclaimed_copies(view, volume) or restoring_service(view, volume) is not None:
        return False
    return volume not in data_history(view).decided and not _is_defined_by_stack(view, volume)


def _is_defined_by_stack(view: View, volume: str) -> bool:
    """Return True if a service mounts a volume as its stack's own. It may start after those that only borrow the volume."""
    for service in view.services.values():
        row = view.specs.get(service.submitted.spec)
        if row is not None and volume in persistent_volumes(row.spec) and not is_external(view, service, volume):
            return True
    return False

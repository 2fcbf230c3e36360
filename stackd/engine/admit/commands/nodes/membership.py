"""Admission of membership changes: nodes that join, change role or leave, and the set of managers.

`Node.role` is the desired role. A node remains a manager until `ReportManagers` shows that it has left the Raft group. Only
then is a leaving node deleted.
"""

from __future__ import annotations

import msgspec

from stackd.base.ids import NodeId
from stackd.base.records import pairs
from stackd.engine.admit.commands.nodes.lifecycle import delete_node
from stackd.engine.admit.commands.nodes.reboots import REBOOT_EVENTS, with_reboot
from stackd.engine.admit.commands.services.member_stops import check_drain
from stackd.engine.admit.inputs import AdmitNode, Applied, LeaveCluster, ReportManagers, UpdateNode
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Node
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values import Availability, ManagerStatus, Principal, PrincipalKind, Role
from stackd.engine.state.view import View


def admit_node(draft: Draft, given: AdmitNode) -> Applied:
    """Add a node with a valid join token to the cluster. Its status is unknown until its agent connects."""
    known = draft.nodes.get(given.node.id)
    if known is not None:
        if known.leaving:
            raise Refusal(
                "node.leaving", f"{_name(draft, known.id)} is leaving the cluster", "try again once the node has left"
            )
        return Applied(changed=False, version=known.version)
    draft.put(msgspec.structs.replace(given.node, created_at=draft.now, version=draft.next_version))
    joiner = Principal(kind=PrincipalKind.NODE, name=given.node.id)
    draft.event("node.joined", given.hostname or given.node.id, f"joined the cluster as {given.node.role}", principal=joiner)
    return Applied(changed=True, version=draft.next_version)


def update_node(draft: Draft, dirty: Dirty, given: UpdateNode) -> Applied:
    node = _node(draft, given.id)
    if node.leaving:
        raise Refusal("node.leaving", f"{_name(draft, node.id)} is leaving the cluster")
    changed = _with_labels(_with_availability(with_reboot(draft, node, given), given), given)
    if given.role is not None and given.role is not node.role:
        if given.role is Role.WORKER:
            _check_not_last(draft, node)
        changed = msgspec.structs.replace(changed, role=given.role)
    if changed.availability is Availability.DRAIN is not node.availability and not changed.is_drain_forced:
        check_drain(draft, node.id)
    if changed == node:
        return Applied(changed=False, version=node.version)
    draft.put(msgspec.structs.replace(changed, version=draft.next_version))
    dirty.mark_node(draft, node.id)
    _emit_node_events(draft, node, changed, given)
    return Applied(changed=True, version=draft.next_version)


def leave_cluster(draft: Draft, dirty: Dirty, given: LeaveCluster) -> Applied:
    """Take a node out of the cluster, and record that its data has left with it, and isn't lost."""
    node = _node(draft, given.id)
    status = draft.node_statuses.get(node.id)
    if given.is_forced:
        if status is not None:
            draft.put(msgspec.structs.replace(status, has_left=True))
            dirty.mark_node(draft, node.id)
        return Applied(changed=status is not None)
    if node.role is Role.MANAGER:
        _check_not_last(draft, node)
    name = _name(draft, node.id)
    draft.event("node.left", name, "node is leaving the cluster", principal=given.principal)
    for copy in list(draft.volumes_on(node.id)):
        draft.put(msgspec.structs.replace(copy, has_node_left=True))
    if status is None or status.manager is None:
        delete_node(draft, dirty, node)
    else:
        left = msgspec.structs.replace(node, role=Role.WORKER, availability=Availability.DRAIN, leaving=True)
        draft.put(msgspec.structs.replace(left, version=draft.next_version))
        dirty.mark_node(draft, node.id)
    return Applied(changed=True, version=draft.next_version)


def report_managers(draft: Draft, dirty: Dirty, given: ReportManagers) -> Applied:
    """Store changes in Raft membership. A node without a status is skipped until its agent has registered."""
    present = dict(given.managers)
    changed = False
    for status in list(draft.node_statuses.values()):
        now = present.get(status.id)
        if now == status.manager:
            continue
        changed = True
        draft.put(msgspec.structs.replace(status, manager=now))
        _emit_manager_event(draft, status, now)
        node = draft.nodes.get(status.id)
        if now is None and node is not None and node.leaving:
            delete_node(draft, dirty, node)
    return Applied(changed=changed)


def desired_managers(view: View) -> set[NodeId]:
    """Return the IDs of the nodes whose desired role is manager."""
    return {node.id for node in view.nodes.values() if node.role is Role.MANAGER}


def _check_not_last(view: View, node: Node) -> None:
    if desired_managers(view) <= {node.id}:
        raise Refusal(
            "node.demote.last",
            f"{_name(view, node.id)} is the only manager",
            "promote another node first, or run `stackd cluster leave --force` on that node to dissolve the cluster",
        )


def _with_availability(node: Node, given: UpdateNode) -> Node:
    availability = given.availability or node.availability
    is_forced = availability is Availability.DRAIN and (given.forces_drain or node.is_drain_forced)
    return msgspec.structs.replace(node, availability=availability, is_drain_forced=is_forced)


def _with_labels(node: Node, given: UpdateNode) -> Node:
    if any(not name for name, _ in given.labels):
        raise Refusal("node.label.bad", "a label name cannot be empty", "write the label as name=value")
    labels = {name: value for name, value in node.labels if name not in given.labels_removed} | dict(given.labels)
    return msgspec.structs.replace(node, labels=pairs(labels))


def _emit_node_events(draft: Draft, before: Node, after: Node, given: UpdateNode) -> None:
    name = _name(draft, before.id)
    if after.reboot is not None and after.reboot != before.reboot:
        draft.event("node.reboot", name, REBOOT_EVENTS[after.reboot.stage], principal=given.principal)
    if after.availability is not before.availability:
        draft.event("node.availability", name, f"availability set to {after.availability}", principal=given.principal)
    if after.role is not before.role:
        word = "promoted" if after.role is Role.MANAGER else "demoted"
        draft.event("node.role", name, f"{word} to {after.role}", principal=given.principal)
    if after.labels != before.labels:
        draft.event("node.labels", name, "labels changed", principal=given.principal)


def _emit_manager_event(draft: Draft, status: NodeStatus, reported: ManagerStatus | None) -> None:
    """Emit an event when a voting manager is added, removed, or changes reachability.

    Leader and address changes emit none. Non-voting members are ignored, because they may never have been reachable.
    """
    before, now, name = _if_voter(status.manager), _if_voter(reported), _name(draft, status.id)
    if before is None and now is not None:
        draft.event("node.manager", name, "node is now a manager")
    elif before is not None and now is None:
        draft.event("node.manager", name, "node is no longer a manager")
    elif before is not None and now is not None and before.reachable is not now.reachable:
        draft.event("node.manager", name, "the manager is reachable again" if now.reachable else "the manager is unreachable")


def _if_voter(manager: ManagerStatus | None) -> ManagerStatus | None:
    return manager if manager is not None and manager.voter else None


def _node(view: View, node_id: NodeId) -> Node:
    node = view.nodes.get(node_id)
    if node is None:
        raise Refusal(
            "node.unknown", f"node {node_id} is not a member of this cluster", "run `stackd node ls` to list the nodes"
        )
    return node


def _name(view: View, node_id: NodeId) -> str:
    status = view.node_statuses.get(node_id)
    return status.description.hostname or node_id if status is not None else node_id

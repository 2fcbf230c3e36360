"""Rotation of WireGuard keys for encrypted networks. A node's new key is activated once all other nodes are ready for it."""

from __future__ import annotations

import msgspec

from stackd.base.ids import NetworkId
from stackd.engine.admit.inputs import Applied, RenewNetworkKeys
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.networks.encryption import current_stage
from stackd.engine.state.networks.network_keys import NEXT, READY, active_key, feature_value, is_ready_for, pending_key
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values import NodeState
from stackd.engine.state.values.tunnel_stage import TunnelStage
from stackd.engine.state.view import View


def renew_network_keys(draft: Draft, given: RenewNetworkKeys) -> Applied:
    """Ask all nodes to generate new WireGuard keys."""
    present = draft.cluster
    if present is None:
        raise Refusal("cluster.unknown", "the cluster is not initialized yet", "try again in a moment")
    draft.put(msgspec.structs.replace(present, key_round=present.key_round + 1))
    draft.event("cluster.network_keys", "cluster", "key rotation started for encrypted networks", principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def activate_next_keys(draft: Draft, status: NodeStatus) -> None:
    """Activate each node's new WireGuard key once all its peers report that they are ready for it. Called after a node's status
    changed.

    No key is activated while a peer is unreachable, because that peer would miss the switch. Down nodes have no tasks and are
    ignored, unless only their daemon is silent.
    """
    if status.state is not NodeState.DOWN and not (feature_value(status, NEXT) or feature_value(status, READY)):
        return
    rotating = [one for one in draft.node_statuses.values() if pending_key(one)]
    if not rotating:
        return
    involved = [one for one in nodes_on_encrypted_networks(draft) if one.state is not NodeState.DOWN or one.host_answers]
    if any(one.state is not NodeState.READY for one in involved):
        return
    for one in rotating:
        key = pending_key(one)
        if one.state is NodeState.READY and all(is_ready_for(other, key) for other in involved if other.id != one.id):
            draft.put(msgspec.structs.replace(one, next_key=key))


def nodes_on_encrypted_networks(view: View) -> list[NodeStatus]:
    """Return the nodes that support WireGuard and have a task, a standalone container or an ingress proxy address on an
    encrypted network. In a cluster that encrypts all traffic, every node counts.
    """
    if current_stage(view) is not TunnelStage.OFF:
        return [status for status in view.node_statuses.values() if active_key(status)]
    encrypted = {network.id for network in view.networks.values() if network.spec.is_encrypted}
    return [one for one in view.node_statuses.values() if active_key(one) and encrypted and _is_attached(view, one, encrypted)]


def _is_attached(view: View, status: NodeStatus, networks: set[NetworkId]) -> bool:
    held = [one for task in view.tasks_of_node(status.id) for one in task.attachments]
    held += [one for container in view.attached_containers_on(status.id) for one in container.attachments]
    proxy_endpoints = (one for network in networks if (found := view.network_statuses.get(network)) for one in found.doorways)
    return any(one.network in networks for one in held) or any(one.node_id == status.id for one in proxy_endpoints)

"""Admission of the setting that encrypts all of the tasks' traffic, and the steps that carry it out."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.mirrors.members import describe_mirror
from stackd.engine.state.model import Cluster
from stackd.engine.state.networks.encryption import (
    REQUIREMENTS_HINT,
    current_stage,
    encryption_obstacles,
    switch_waits,
    target_stage,
)
from stackd.engine.state.nodes.addresses import data_path_address_of, data_path_name_of, is_behind_nat
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values.tunnel_stage import TUNNEL_ADDRESSES, TunnelStage
from stackd.engine.state.view import View

_EVENTS = {
    TunnelStage.OFF: "the tasks' traffic between nodes is not encrypted",
    TunnelStage.ON: "all of the tasks' traffic between nodes is encrypted",
}


def with_encryption(view: View, cluster: Cluster, wanted: bool | None) -> Cluster:
    """Return the cluster record with the requested setting. Raises Refusal if a node can't encrypt, or a mirror needs it."""
    if wanted is None:
        return cluster
    if wanted and not cluster.encrypts_traffic:
        for status, obstacle in encryption_obstacles(view):
            message = f"cannot encrypt the traffic of node {status.description.hostname}: {obstacle}"
            raise Refusal("cluster.encryption.unsupported", message, REQUIREMENTS_HINT)
    if not wanted and (mirror := next((one for one in view.mirrors.values() if not one.is_retired), None)) is not None:
        message = f"cannot turn the encryption off: {describe_mirror(mirror)} sends its writes through the tunnel"
        raise Refusal("cluster.encryption.needed", message, "end the mirrors first; `stackd volume ls` lists them")
    return replace(cluster, encrypts_traffic=wanted)


def advance_encryption(draft: Draft) -> None:
    """Take the next step towards the cluster's setting if every node is ready for it. Called after the setting or a node has
    changed. A single node has nobody to wait for.
    """
    stage = current_stage(draft)
    target = target_stage(draft)
    if stage is target:
        return
    if len(draft.nodes) <= 1:
        _enter(draft, target)
    elif next(switch_waits(draft), None) is None:
        step = 1 if target > stage else -1
        _enter(draft, TunnelStage(stage + step))


def with_tunnel_address(view: View, before: NodeStatus | None, status: NodeStatus) -> NodeStatus:
    """Return a node's new status with the address that it has, or now gets, inside the tunnel.

    Changing a node's name ends the connections that the routing mesh forwards to it. So a node behind NAT takes its tunnel
    address as its name only when its real address is new anyway, or is another node's name.
    """
    stage = current_stage(view)
    if stage is TunnelStage.OFF:
        return replace(status, tunnel_address="", is_named_by_tunnel=False)
    if before is not None and before.tunnel_address:
        status = replace(status, tunnel_address=before.tunnel_address, is_named_by_tunnel=before.is_named_by_tunnel)
    else:
        status = replace(status, tunnel_address=_free_address(view))
    address = data_path_address_of(status)
    if status.is_named_by_tunnel or ":" in address or not is_behind_nat(status):
        return status
    is_new = before is None or data_path_address_of(before) != address
    is_shared = any(data_path_name_of(other) == address for other in view.node_statuses.values() if other.id != status.id)
    return replace(status, is_named_by_tunnel=is_shared or (is_new and stage.sends_in_tunnel))


def _enter(draft: Draft, stage: TunnelStage) -> None:
    assert draft.cluster is not None
    draft.put(replace(draft.cluster, tunnel_stage=stage))
    for before in list(draft.node_statuses.values()):
        if (status := with_tunnel_address(draft, before, before)) != before:
            draft.put(status)
    if stage in _EVENTS:
        draft.event("cluster.encryption", "cluster", _EVENTS[stage])


def _free_address(view: View) -> str:
    used = {status.tunnel_address for status in view.node_statuses.values()}
    return next(address for address in map(str, TUNNEL_ADDRESSES.hosts()) if address not in used)

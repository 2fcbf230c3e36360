"""Admission for standalone containers on cluster networks: attach and detach commands, and status reports from nodes."""

from __future__ import annotations

from ipaddress import ip_address, ip_network

import msgspec

from stackd.base.ids import NetworkId, NodeId
from stackd.engine.admit.inputs import Applied, AttachContainer, DetachContainer
from stackd.engine.admit.references import is_available
from stackd.engine.admit.refusal import Refusal
from stackd.engine.allocate.ipam import AddressAllocator, AllocationError
from stackd.engine.schedule.network_drivers import ENCRYPTED, any_node_encrypts
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import AttachedContainer, Network
from stackd.engine.state.networks.properties import has_managed_addresses
from stackd.engine.state.status import NetworkStatus, TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import PrincipalKind
from stackd.engine.state.view import View
from stackd.spec.stack import ExternalKind

ALIASES_MAX, ALIAS_LENGTH_MAX = 64, 253

PREFIX_LENGTH = 4
"""Minimum length of a container ID prefix that may be used instead of the full ID."""


def attach_container(draft: Draft, dirty: Dirty, given: AttachContainer) -> Applied:
    """Allocate an address on a network to a standalone container. If it is already attached, only its node can rename it."""
    network, status = _attachable_network(draft, given.network, given.node_id)
    container = draft.guests.get(given.container) or AttachedContainer(
        id=given.container, name=given.name, node_id=given.node_id, created_at=draft.now
    )
    if any(one.network == network.id for one in container.attachments):
        is_renamed = container.node_id == given.node_id and container.name != given.name
        if is_renamed:
            draft.put(msgspec.structs.replace(container, name=given.name))
        return Applied(changed=is_renamed)
    _check_endpoint(given, status)
    allocator = AddressAllocator(draft)
    try:
        attachments = (*container.attachments, *allocator.attach([status], {status.name: given.addresses}))
    except AllocationError as error:
        hint = "choose another address" if given.addresses else "create a network with a larger subnet under a new name"
        raise Refusal(error.code, error.message, hint) from error
    aliases = (
        *((holder, alias) for holder, alias in container.aliases if holder != network.id),
        *((network.id, alias) for alias in dict.fromkeys(given.aliases)),
    )
    draft.put(
        msgspec.structs.replace(
            container, name=given.name, node_id=given.node_id, attachments=attachments, runs=True, aliases=aliases
        )
    )
    allocator.finish()
    draft.event(
        "network.attached", network.name, f"container {given.name} attached", stack=network.stack, principal=given.principal
    )
    return Applied(changed=True, version=draft.next_version)


def _check_endpoint(given: AttachContainer, status: NetworkStatus) -> None:
    """Raise Refusal for an invalid alias, or for a static address that is outside the network's subnets."""
    if len(given.aliases) > ALIASES_MAX or not all(0 < len(alias) <= ALIAS_LENGTH_MAX for alias in given.aliases):
        text = f"a container can have up to {ALIASES_MAX} aliases on a network, each of 1 to {ALIAS_LENGTH_MAX} characters"
        raise Refusal("network.attach.refused", text)
    for text in given.addresses:
        try:
            is_inside = any(ip_address(text) in ip_network(pool.subnet, strict=False) for pool in status.pools)
        except ValueError:
            is_inside = False
        if not is_inside or "%" in text:
            hint = f"choose an address in {', '.join(pool.subnet for pool in status.pools)}"
            raise Refusal("network.attach.refused", f'"{text}" is not an address of network "{status.name}"', hint)


def _attachable_network(view: View, name: str, node_id: NodeId) -> tuple[Network, NetworkStatus]:
    """Return a network and its status. Raises Refusal if containers on the given node cannot attach to it."""
    network = view.networks.get(name)
    status = view.network_statuses.get(network.id) if network is not None else None
    if network is None or status is None or not is_available(view, ExternalKind.NETWORK, network):
        raise Refusal("object.unknown", f'no network named "{name}"', "run `stackd network ls` to list the networks")
    if not has_managed_addresses(network.spec):
        text = f'network "{name}" uses the driver {network.spec.driver} and is local to each node'
        raise Refusal("network.attach.refused", text, "use `docker network connect` for node-local networks")
    if not network.spec.attachable:
        hint = "set `attachable: true` in its stack file, or create a network with `stackd network create --attachable NAME`"
        raise Refusal("network.attach.refused", f'network "{name}" is not attachable', hint)
    if status.reason:
        text = f'network "{name}" has no subnet: {status.error or "it is still being created"}'
        raise Refusal("network.attach.refused", text)
    node = view.node_statuses.get(node_id)
    encrypts = node is not None and f"network:{ENCRYPTED}" in node.description.features
    if network.spec.is_encrypted and not encrypts and any_node_encrypts(view):
        text = f'network "{name}" is encrypted, but this node does not support encryption'
        raise Refusal(
            "network.attach.refused", text, "install wireguard-tools and wireguard-go on the node and restart its daemon"
        )
    return network, status


def detach_container(draft: Draft, dirty: Dirty, given: DetachContainer) -> Applied:
    """Detach a standalone container from a network and free its address immediately."""
    network = draft.networks.get(given.network)
    if given.network and network is None:
        raise Refusal("object.unknown", f'no network named "{given.network}"', "run `stackd network ls` to list the networks")
    container = _find_container(draft, given, network)
    rest = tuple(one for one in container.attachments if network is not None and one.network != network.id)
    _put(draft, dirty, msgspec.structs.replace(container, attachments=rest))
    for name in [network.name] if network is not None else [_name(draft, one.network) for one in container.attachments]:
        draft.event("network.detached", name, f"container {container.name} detached", principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def _find_container(view: View, given: DetachContainer, network: Network | None) -> AttachedContainer:
    """Find an attached container by name, ID or ID prefix. If several match, prefer the container on the request's node.
    A worker finds only its own containers.
    """
    name = given.container
    attached = [
        one for one in view.guests.values() if network is None or any(at.network == network.id for at in one.attachments)
    ]
    if given.principal.kind is PrincipalKind.NODE:
        attached = [one for one in attached if one.node_id == given.node_id]
    found = [one for one in attached if name in (one.name, one.id)]
    found = found or [one for one in attached if len(name) >= PREFIX_LENGTH and one.id.startswith(name)]
    own = [one for one in found if one.node_id == given.node_id]
    if len(found) > 1 and len(own) != 1:
        raise Refusal("network.attach.several", f'more than one container matches "{name}"', "use the container ID")
    if not found:
        where = f'to network "{network.name}"' if network is not None else "to any network"
        raise Refusal(
            "network.container.unknown",
            f'container "{name}" is not attached {where}',
            "run `stackd network inspect` to list the attached containers",
        )
    return (own or found)[0]


def report_attached_container(draft: Draft, dirty: Dirty, node_id: NodeId, reported: TaskStatus) -> bool:
    """Record a node's report that an attached container is running, stopped or removed. Return True if the state changed."""
    container = draft.guests.get(reported.id)
    if container is None or container.node_id != node_id:
        return False
    if reported.state is TaskState.REMOVE:
        _put(draft, dirty, msgspec.structs.replace(container, attachments=()))
        return True
    runs = reported.state is TaskState.RUNNING
    draft.put(msgspec.structs.replace(container, runs=runs))
    return runs is not container.runs


def delete_attached_containers(draft: Draft, dirty: Dirty, node_id: NodeId) -> None:
    """Delete the records of all attached containers of a removed node."""
    for container in draft.attached_containers_on(node_id):
        _put(draft, dirty, msgspec.structs.replace(container, attachments=()))


def _put(draft: Draft, dirty: Dirty, container: AttachedContainer) -> None:
    """Store an attached container, or delete it if it has no networks left. This may allow a removed network to be deleted."""
    if container.attachments:
        draft.put(container)
    else:
        draft.delete(AttachedContainer, container.id)
    dirty.garbage = True


def _name(view: View, network: NetworkId) -> str:
    status = view.network_statuses.get(network)
    return status.name if status is not None else network

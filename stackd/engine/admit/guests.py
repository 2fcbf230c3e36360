"""Containers that are no tasks, on networks of the cluster: people attach them, and their nodes say what becomes of them."""

from __future__ import annotations

import msgspec

from stackd.base.ids import NetworkId, NodeId
from stackd.engine.admit.inputs import Applied, AttachContainer, DetachContainer
from stackd.engine.admit.refusal import Refusal
from stackd.engine.allocate.networks import is_addressed
from stackd.engine.allocate.pick import Picker, Unaddressable
from stackd.engine.schedule.assign import ENCRYPTED, anybody_encrypts
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Guest, Network
from stackd.engine.state.status import NetworkStatus, TaskStatus
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.view import View

PREFIX_LENGTH = 4
"""Characters of a container's id that are enough, if no other one's begins so."""


def attach_container(draft: Draft, dirty: Dirty, given: AttachContainer) -> Applied:
    """Give the container an address that nobody else gets. Nothing happens if it has one there."""
    network, status = _open_network(draft, given.network, given.node_id)
    guest = draft.guests.get(given.container) or Guest(
        id=given.container, name=given.name, node_id=given.node_id, created_at=draft.now
    )
    if any(one.network == network.id for one in guest.attachments):
        return Applied(changed=False)
    picker = Picker(draft)
    try:
        attachments = (*guest.attachments, *picker.attach([status]))
    except Unaddressable as error:
        raise Refusal(error.code, error.sentence, "a larger subnet, under another name of the network") from error
    draft.put(msgspec.structs.replace(guest, name=given.name, node_id=given.node_id, attachments=attachments, runs=True))
    picker.finish()
    draft.event("network.attached", network.name, f"the container {given.name}", stack=network.stack, principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def _open_network(view: View, name: str, node_id: NodeId) -> tuple[Network, NetworkStatus]:
    """The network, if containers of this node may join it."""
    network = view.networks.get(name)
    status = view.network_statuses.get(network.id) if network is not None else None
    if network is None or status is None or network.removing:
        raise Refusal("object.unknown", f'no network named "{name}"', "`stackd network ls` lists them")
    if not is_addressed(network.spec):
        text = f'the network "{name}" has the driver {network.spec.driver}, so it is another one on each node'
        raise Refusal("network.attach.refused", text, "`docker network connect` joins those of an engine")
    if not network.spec.attachable:
        hint = "give it `attachable: true` in its stack, or make one with `stackd network create --attachable`"
        raise Refusal("network.attach.refused", f'only tasks may be on the network "{name}"', hint)
    if status.reason:
        text = f'the network "{name}" has no subnet: {status.error or "it is just being made"}'
        raise Refusal("network.attach.refused", text)
    node = view.node_statuses.get(node_id)
    encrypts = node is not None and f"network:{ENCRYPTED}" in node.description.features
    if network.spec.is_encrypted and not encrypts and anybody_encrypts(view):
        text = f'the network "{name}" is encrypted, and this node can\'t encrypt'
        raise Refusal("network.attach.refused", text, "install wireguard-tools and wireguard-go there, and restart its daemon")
    return network, status


def detach_container(draft: Draft, dirty: Dirty, given: DetachContainer) -> Applied:
    """Take the container off the network. Its address is free at once."""
    network = draft.networks.get(given.network)
    if given.network and network is None:
        raise Refusal("object.unknown", f'no network named "{given.network}"', "`stackd network ls` lists them")
    guest = _guest_named(draft, given, network)
    rest = tuple(one for one in guest.attachments if network is not None and one.network != network.id)
    _put(draft, dirty, msgspec.structs.replace(guest, attachments=rest))
    for name in [network.name] if network is not None else [_name(draft, one.network) for one in guest.attachments]:
        draft.event("network.detached", name, f"the container {guest.name}", principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def _guest_named(view: View, given: DetachContainer, network: Network | None) -> Guest:
    """The one that is meant. Of several with the name it is that of the node."""
    name = given.container
    there = [one for one in view.guests.values() if network is None or any(at.network == network.id for at in one.attachments)]
    found = [one for one in there if name in (one.name, one.id)]
    found = found or [one for one in there if len(name) >= PREFIX_LENGTH and one.id.startswith(name)]
    own = [one for one in found if one.node_id == given.node_id]
    if len(found) > 1 and len(own) != 1:
        raise Refusal("network.attach.several", f'several containers are called "{name}"', "name it by its id")
    if not found:
        where = f'on the network "{network.name}"' if network is not None else "on any network"
        raise Refusal("network.container.unknown", f'no container "{name}" is {where}', "`stackd network inspect` lists them")
    return (own or found)[0]


def report_guest(draft: Draft, dirty: Dirty, node_id: NodeId, reported: TaskStatus) -> bool:
    """A node says of a container that it runs, doesn't, or is gone (REMOVE); whether that is news."""
    guest = draft.guests.get(reported.id)
    if guest is None or guest.node_id != node_id:
        return False
    if reported.state is TaskState.REMOVE:
        _put(draft, dirty, msgspec.structs.replace(guest, attachments=()))
        return True
    runs = reported.state is TaskState.RUNNING
    draft.put(msgspec.structs.replace(guest, runs=runs))
    return runs is not guest.runs


def forget_guests(draft: Draft, dirty: Dirty, node_id: NodeId) -> None:
    """The node is gone, and its containers with it."""
    for guest in draft.guests_on(node_id):
        _put(draft, dirty, msgspec.structs.replace(guest, attachments=()))


def _put(draft: Draft, dirty: Dirty, guest: Guest) -> None:
    """One that is on no network any more is none of ours; a network that was to go may go now."""
    if guest.attachments:
        draft.put(guest)
    else:
        draft.delete(Guest, guest.id)
    dirty.garbage = True


def _name(view: View, network: NetworkId) -> str:
    status = view.network_statuses.get(network)
    return status.name if status is not None else network

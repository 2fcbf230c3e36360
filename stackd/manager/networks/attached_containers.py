"""Standalone containers attached to cluster networks: their RPC handlers and public views."""

from __future__ import annotations

from stackd.api import cluster
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import AttachmentView
from stackd.base.errors import NotFound, Refused
from stackd.base.ids import NodeId, TaskId
from stackd.engine.admit.inputs import AttachContainer, DetachContainer
from stackd.engine.admit.references import is_available
from stackd.engine.state.model import AttachedContainer, Network
from stackd.engine.state.values import PrincipalKind
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name
from stackd.manager.core.reply import accepted
from stackd.manager.core.writer import Writer
from stackd.spec.stack import ExternalKind


class AttachedContainerHandlers:
    """RPC handlers that allocate and release the overlay network addresses of standalone containers, which belong to no
    service.
    """

    def __init__(self, writer: Writer) -> None:
        self._writer = writer

    @handles(cluster.FIND_NETWORK)
    async def find_network(self, request: cluster.FindNetworkRequest, caller: Caller) -> cluster.FoundNetwork:
        """Return what a node must know of a network before it creates a container on it. Raises NotFound."""
        network = self._writer.view.networks.get(self._name_of(request.network))
        if network is None or not is_available(self._writer.view, ExternalKind.NETWORK, network):
            raise NotFound("object.unknown", f'no network named "{request.network}"')
        spec = network.spec
        return cluster.FoundNetwork(id=network.id, name=network.name, attachable=spec.attachable, internal=spec.internal)

    def _name_of(self, word: str) -> str:
        """Return the name of the network that `word` refers to: `word` itself if it is a network's name, or else the name of
        the only network whose ID starts with it.
        """
        networks = self._writer.view.networks
        found = [] if not word or word in networks else [one.name for one in networks.values() if one.id.startswith(word)]
        return found[0] if len(found) == 1 else word

    @handles(cluster.ATTACH_CONTAINER)
    async def attach(self, request: cluster.AttachContainerRequest, caller: Caller) -> AttachmentView:
        """Attach a standalone container to a cluster network and return its addresses. Raises Refused or NotFound if the
        request is rejected.
        """
        command = AttachContainer(
            network=self._name_of(request.network),
            aliases=request.aliases,
            addresses=request.addresses,
            container=TaskId(request.container),
            name=request.name,
            node_id=_authorized_node(request.node, caller),
            principal=caller.principal,
        )
        accepted(await self._writer.submit(command))
        view = self._writer.view
        network = view.networks.get(command.network)
        found = attachments_to(view, network) if network is not None else ()
        return next(one for one in found if one.container_id == request.container)

    @handles(cluster.DETACH_CONTAINER)
    async def detach(self, request: cluster.DetachContainerRequest, caller: Caller) -> Empty:
        command = DetachContainer(
            network=self._name_of(request.network),
            container=request.container,
            node_id=_authorized_node(request.node, caller),
            principal=caller.principal,
        )
        accepted(await self._writer.submit(command))
        return Empty()


def _authorized_node(node: str, caller: Caller) -> NodeId:
    """Return `node` as a node ID. Raises Refused if the caller is a different node, because a node may attach and detach only
    its own containers.
    """
    if caller.principal.kind is PrincipalKind.NODE and caller.principal.name != node:
        raise Refused("api.access.denied", f"node {caller.principal.name} may not act for node {node}")
    return NodeId(node)


def attachments_to(view: View, network: Network) -> tuple[AttachmentView, ...]:
    """Return the standalone containers attached to a network, sorted by name."""
    found = sorted(view.guests.values(), key=lambda container: (container.name, container.id))
    return tuple(
        _view(view, container, network)
        for container in found
        if any(one.network == network.id for one in container.attachments)
    )


def _view(view: View, container: AttachedContainer, network: Network) -> AttachmentView:
    held = next(one for one in container.attachments if one.network == network.id)
    return AttachmentView(
        network=network.name,
        network_id=network.id,
        container=container.name,
        container_id=container.id,
        node=node_name(view, container.node_id),
        addresses=tuple(text for text in (held.v4, held.v6) if text),
        state="running" if container.runs else "stopped",
    )

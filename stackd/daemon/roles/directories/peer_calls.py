"""Calls another manager by its node ID."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable

from stackd.api.rpc.method import Streaming, Unary
from stackd.api.transport.mtls import TlsMaterial
from stackd.api.transport.node_client import call_manager
from stackd.base.errors import Unavailable
from stackd.base.ids import NodeId
from stackd.daemon.roles.manager_client import ManagerClient
from stackd.manager.core.peers import ManagerPeers


class PeerCalls:
    """Implements `ManagerCalls` with this node's certificate."""

    def __init__(self, managers: ManagerPeers, client: ManagerClient, material: Callable[[], TlsMaterial]) -> None:
        self._managers = managers
        self._client = client
        self._material = material

    async def call[Q, A](self, node: NodeId, method: Unary[Q, A], request: Q) -> A:
        return await call_manager(self._address_of(node), self._material(), method, request)

    def stream[Q, A](self, node: NodeId, method: Streaming[Q, A], request: Q) -> AsyncGenerator[A]:
        return self._client.stream_from(self._address_of(node), method, request)

    def _address_of(self, node: NodeId) -> str:
        address = self._managers.address_of(node)
        if address is None:
            raise Unavailable("api.manager.unreachable", f"node {node} has not joined the managers yet")
        return self._client.address_for(str(address))

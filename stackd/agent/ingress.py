"""This node as an entry node: it takes requests for host names, whatever runs its tasks.

Whether it is one managers say. Until they do nothing happens here, and a proxy that an earlier daemon has started goes on.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from stackd.agent.executor.base import NetworkBackend
from stackd.agent.executor.network import proxy_namespace as proxynetwork
from stackd.agent.executor.network.listeners import listener
from stackd.api.agent.messages import KNOWS_NETWORKS, TAKES_NAMES, TAKES_NO_NAMES
from stackd.engine.state.values import Attachment, NodeDescription
from stackd.ingress.desired_state import NodeEntry
from stackd.ingress.reconciler import Proxy
from stackd.net.kernel import namespaces


class EntryNode:
    """That of one executor."""

    def __init__(self, networks: NetworkBackend) -> None:
        self._networks = networks
        self._proxy: Proxy | None = None

    @property
    def remark(self) -> str:
        """What keeps it from taking requests; "" if nothing does."""
        remark = self._proxy.remark if self._proxy is not None else ""
        return f"{TAKES_NO_NAMES}: {remark}" if remark else ""

    def seconds(self, share: float) -> float:
        """Within which time this share of the last changes was served."""
        return self._proxy.seconds(share) if self._proxy is not None else 0.0

    def described(self, description: NodeDescription) -> NodeDescription:
        """The node as its executor describes it, and that it can be an entry node: it reaches tasks on their networks."""
        if KNOWS_NETWORKS not in description.features:
            return description
        return msgspec.structs.replace(description, features=(*description.features, TAKES_NAMES))

    def heed(self, message: NodeEntry) -> None:
        """A manager says what to serve."""
        if self._proxy is None:
            self._proxy = Proxy(_Host(self._networks))
            self._proxy.open()
        self._proxy.heed(message)

    async def settle(self) -> None:
        """Return once all that managers have said so far is served."""
        if self._proxy is not None:
            await asyncio.wrap_future(self._proxy.settled())

    async def remove(self) -> None:
        """The node has left its cluster: nothing is left of this."""
        proxy = self._proxy or Proxy(_Host(self._networks))
        await asyncio.to_thread(proxy.remove)

    async def close(self) -> None:
        """Let go; the proxy goes on."""
        if self._proxy is not None:
            await asyncio.to_thread(self._proxy.close)


class _Host:
    """What the proxy needs of the host."""

    def __init__(self, networks: NetworkBackend) -> None:
        self._networks = networks

    def connect(self, attachments: Sequence[Attachment]) -> Path | None:
        return self._networks.connect_proxy(attachments)

    def forget(self, folder: Path) -> None:
        proxynetwork.forget(folder)

    def inside(self, namespace: Path, function: Callable[[], Any]) -> Any:
        return namespaces.inside(str(namespace), function)

    def sweep(self, end: Callable[[Path], None]) -> None:
        for folder in proxynetwork.orphans():
            end(folder)
            proxynetwork.forget(folder)

    def holder(self, port: int) -> str:
        return listener("tcp", port)

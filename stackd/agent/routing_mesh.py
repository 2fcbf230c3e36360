"""This node's part in answering the published ports of the whole cluster, whatever runs its tasks.

Without root, without nftables or VXLAN the node has no part in it: its ports lead to its own tasks.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from pathlib import Path

import msgspec

from stackd.agent.executor.base import NetworkBackend
from stackd.agent.executor.network.listeners import listener
from stackd.agent.ingress import EntryNode
from stackd.api.agent.messages import LEADS_PORTS_ON, FromAgent, FromManager, NetworkReport, Settled
from stackd.api.rpc.stream import Stream
from stackd.engine.schedule.filters import ON_ONE_ADDRESS, SHARES_PORTS
from stackd.engine.state.values import NodeDescription
from stackd.net.routing_mesh.desired_state import NodeEntrances
from stackd.net.routing_mesh.reconciler import Mesh

log = logging.getLogger(__name__)

CLASHES_TOLD = 3

_LISTENING = {"tcp": "0A", "udp": "07"}
_OURS = ("the task ", "the service ")
"""How `listener` begins where stackd itself listens for tasks."""


class PortMesh:
    """The mesh of one data directory, `owner`; without one there is none."""

    def __init__(self, owner: Path | None = None) -> None:
        self._owner = owner
        self._mesh: Mesh | None = None

    @property
    def mended(self) -> int:
        return self._mesh.mended if self._mesh is not None else 0

    @property
    def remark(self) -> str:
        """The ports that this host keeps for itself, "" for none."""
        clashes = [text for _, text in sorted(self._mesh.clashes.items())] if self._mesh is not None else []
        more = f" and {len(clashes) - CLASHES_TOLD} more" if len(clashes) > CLASHES_TOLD else ""
        return f"{', '.join(clashes[:CLASHES_TOLD])}{more}"

    async def open(self, stands_in_for: Callable[[str], bool]) -> None:
        """`stands_in_for` says of a service whether its clients are to be led past whoever has its ports here."""
        if self._owner is None:
            return
        mesh = Mesh(self._owner, holders, stands_in_for)
        if why := await asyncio.to_thread(mesh.open):
            log.info("published ports lead to this node's tasks alone: reason=%s", why)
            mesh.close()
            return
        self._mesh = mesh

    def described(self, description: NodeDescription) -> NodeDescription:
        """The node as its executor describes it, and whether it has a part in this."""
        if self._mesh is None or SHARES_PORTS not in description.features or ON_ONE_ADDRESS in description.features:
            return description
        return msgspec.structs.replace(description, features=(*description.features, LEADS_PORTS_ON))

    def heed(self, message: NodeEntrances) -> None:
        """A manager says which ports there are."""
        if self._mesh is not None:
            self._mesh.heed(message)

    async def expect(self) -> None:
        """Return when other nodes may send clients here, though there is no port yet."""
        if self._mesh is not None:
            self._mesh.expect()
            await self.settle()

    async def settle(self) -> None:
        """Return once all that managers have said so far is in the kernel."""
        if self._mesh is not None:
            await asyncio.wrap_future(self._mesh.settled())

    async def remove(self) -> None:
        """The node has left its cluster: nothing is left of this."""
        if self._mesh is not None:
            await asyncio.to_thread(self._mesh.remove)

    async def close(self) -> None:
        """Let go; everything stays as it is."""
        if self._mesh is not None:
            await asyncio.to_thread(self._mesh.close)


async def say_settled(
    networks: NetworkBackend, mesh: PortMesh, entry: EntryNode, number: int, stream: Stream[FromManager, FromAgent]
) -> None:
    """Tell managers once kernel and proxy are as they have said."""
    await asyncio.gather(networks.settle(), mesh.settle(), entry.settle())
    await stream.send(Settled(number=number))


async def report_networks(networks: NetworkBackend, request: int, stream: Stream[FromManager, FromAgent]) -> None:
    """Tell managers how the node's networks are."""
    await stream.send(NetworkReport(request=request, networks=await networks.sights()))


def holders(ports: Collection[tuple[str, int]]) -> Mapping[tuple[str, int], str]:
    """Who of the host itself listens at these ports, as far as anybody does."""
    taken = {port for protocol in _LISTENING for port in _listened(protocol)} & set(ports)
    names = {port: listener(*port) or "another program" for port in taken}
    return {port: name for port, name in names.items() if not name.startswith(_OURS)}


def _listened(protocol: str) -> set[tuple[str, int]]:
    """Ports at which somebody listens on this host (/proc/net/tcp, proc(5))."""
    found = set()
    for table in (protocol, f"{protocol}6"):
        try:
            lines = Path("/proc/net", table).read_text().splitlines()[1:]
        except OSError:
            continue  # a host without IPv6
        rows = (line.split() for line in lines)
        found |= {(protocol, int(row[1].rpartition(":")[2], 16)) for row in rows if row[3] == _LISTENING[protocol]}
    return found

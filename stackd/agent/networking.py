"""The parts of a node that carry its traffic, and the operations that concern all of them."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from stackd.agent.executor.base import NetworkBackend
from stackd.agent.host_monitor import HostMonitor
from stackd.agent.ingress import IngressNode
from stackd.agent.routing_mesh import RoutingMeshNode
from stackd.net.desired_state import NodeNetworks


@dataclass(frozen=True)
class NodeNetworking:
    """A node's networks, routing mesh and ingress proxy, and the monitor of its firewall if it has one."""

    networks: NetworkBackend
    mesh: RoutingMeshNode
    ingress: IngressNode
    monitor: HostMonitor | None

    @property
    def repair_count(self) -> int:
        """Return how many times network state on this host was repaired after another program changed it."""
        in_firewall = self.monitor.repair_count if self.monitor is not None else 0
        return self.networks.repair_count + self.mesh.repair_count + in_firewall

    async def wait_applied(self) -> None:
        """Wait until the networks, the routing mesh and the ingress proxy have applied all earlier updates."""
        await asyncio.gather(self.networks.wait_applied(), self.mesh.wait_applied(), self.ingress.wait_applied())

    async def remove(self) -> None:
        """Remove the networks, the proxy and the published ports from the host."""
        self.networks.apply(NodeNetworks(generation=0, complete=True, peers=(), guests=()))
        await self.ingress.remove()
        await self.mesh.remove()

    async def close(self) -> None:
        """Stop looking after the host. Traffic keeps flowing."""
        if self.monitor is not None:
            await self.monitor.close()
        await self.ingress.close()
        await self.mesh.close()

"""This node's part of the routing mesh, which serves every published port of the cluster on every node.

Without root, nftables or VXLAN the node stays out of the mesh, and its ports reach only its own tasks.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from stackd.agent.executor.network.listeners import describe_port_holder
from stackd.api.agent.messages import OVERLAY_FEATURE
from stackd.api.agent.networks import ROUTING_MESH_FEATURE
from stackd.engine.state.nodes.features import ON_ONE_ADDRESS, SHARES_PORTS
from stackd.engine.state.values import NodeDescription, NodeWarning
from stackd.engine.state.values.tunnel_stage import MESH_IN_CLEAR_TEXT, MESH_IN_TUNNEL
from stackd.net.kernel import sock_diag
from stackd.net.routing_mesh.desired_state import NO_MESH, NodeMeshPorts
from stackd.net.routing_mesh.members import address_feature
from stackd.net.routing_mesh.reconciler import RoutingMeshReconciler

log = logging.getLogger(__name__)

MAX_CONFLICTS_SHOWN = 3

_LISTENING = {"tcp": "0A", "udp": "07"}
_STACKD_HOLDER_PREFIXES = ("the task ", "the service ")
"""Prefixes that mark the description of a port's owner (from `describe_port_holder`) as one of stackd's own tasks or
services.
"""


class RoutingMeshNode:
    """This node's part of the routing mesh, which serves published ports on every node. `owner` is the daemon's data directory;
    without it the mesh is disabled.
    """

    def __init__(self, owner: Path | None = None) -> None:
        self._owner = owner
        self._mesh: RoutingMeshReconciler | None = None
        self._is_redirected: Callable[[str], bool] = lambda _service: False
        self._obstacle = ""

    @property
    def repair_count(self) -> int:
        return self._mesh.repairs if self._mesh is not None else 0

    @property
    def warning(self) -> str:
        """Return a warning about published ports that the routing mesh can't serve because other programs on this host have
        bound them, or "".
        """
        conflicts = [text for _, text in sorted(self._mesh.conflicts.items())] if self._mesh is not None else []
        more = f" and {len(conflicts) - MAX_CONFLICTS_SHOWN} more" if len(conflicts) > MAX_CONFLICTS_SHOWN else ""
        return f"{', '.join(conflicts[:MAX_CONFLICTS_SHOWN])}{more}"

    async def open(self, is_redirected: Callable[[str], bool]) -> None:
        """Start this node's part of the routing mesh, if the host supports it. `is_redirected` returns True for a service that
        is migrating from Docker Swarm while Swarm may still have its ports bound.
        """
        self._is_redirected = is_redirected
        await self.retry()

    async def retry(self) -> None:
        """Start this node's part of the routing mesh unless it is running. A missing requirement, such as nftables, may have
        been installed since the last attempt.
        """
        if self._owner is None or self._mesh is not None:
            return
        before = self._obstacle
        self._obstacle = await self._start(self._owner)
        if self._obstacle not in ("", before):
            log.info("routing mesh is unavailable, published ports reach only this node's tasks: reason=%s", self._obstacle)

    async def _start(self, owner: Path) -> str:
        """Start the reconciler, or return the reason why this host can't join the routing mesh."""
        try:
            mesh = RoutingMeshReconciler(owner, find_port_holders, self._is_redirected)
        except OSError as error:
            return f"cannot reach the kernel's nftables: {error.strerror}"
        obstacle = await asyncio.to_thread(mesh.open)
        if obstacle:
            mesh.close()
        else:
            self._mesh = mesh
        return obstacle

    def add_features(self, description: NodeDescription) -> NodeDescription:
        """Add this host's IP addresses to the features in the node description, and the routing mesh feature if the node can
        take part in the mesh. If it can't, add a warning with the cause.
        """
        if self._mesh is not None or (self._owner is not None and OVERLAY_FEATURE in description.features):
            description = msgspec.structs.replace(description, features=(*description.features, address_feature()))
        if self._mesh is not None and SHARES_PORTS in description.features and ON_ONE_ADDRESS not in description.features:
            path = MESH_IN_TUNNEL if self._mesh.uses_tunnel else MESH_IN_CLEAR_TEXT
            return msgspec.structs.replace(description, features=(*description.features, ROUTING_MESH_FEATURE, path))
        if OVERLAY_FEATURE not in description.features:
            return description  # the executor reports why its networks are limited
        if self._obstacle:
            cause, hint = self._obstacle, "fix the reported cause; the node then joins the routing mesh automatically"
        elif ON_ONE_ADDRESS in description.features:
            cause, hint = (
                "Docker publishes ports on one address only",
                "remove `ip` from Docker's daemon.json and restart Docker",
            )
        else:
            return description
        effect = "the node is not in the routing mesh, so its published ports reach only its own tasks"
        warning = NodeWarning(code="net.mode.no_mesh", effect=effect, cause=cause, hint=hint)
        return msgspec.structs.replace(description, warnings=(*description.warnings, warning))

    def apply(self, message: NodeMeshPorts) -> None:
        """Apply the manager's list of ports that the routing mesh publishes on every node."""
        if self._mesh is not None:
            self._mesh.submit(message)

    @property
    def desired(self) -> NodeMeshPorts:
        return self._mesh.desired if self._mesh is not None else NO_MESH

    @property
    def uses_tunnel(self) -> bool:
        return self._mesh is not None and self._mesh.uses_tunnel

    def set_dead_hosts(self, hosts: frozenset[str]) -> None:
        if self._mesh is not None:
            self._mesh.set_dead_hosts(hosts)

    async def prepare_for_traffic(self) -> None:
        """Set up the routing mesh to receive traffic from other nodes before any port is published, and wait until the kernel
        is configured.
        """
        if self._mesh is not None:
            self._mesh.prepare()
            await self.wait_applied()

    async def wait_applied(self) -> None:
        """Wait until every mesh update received so far is in the kernel."""
        if self._mesh is not None:
            await asyncio.wrap_future(self._mesh.barrier())

    async def remove(self) -> None:
        """Remove the mesh's rules and interfaces. Used when the node leaves its cluster."""
        if self._mesh is not None:
            await asyncio.to_thread(self._mesh.remove)

    async def close(self) -> None:
        """Stop managing the mesh, and leave the kernel state in place."""
        if self._mesh is not None:
            await asyncio.to_thread(self._mesh.close)


def find_port_holders(ports: Collection[tuple[str, int]]) -> Mapping[tuple[str, int], str]:
    """Return the name of the program that listens on each of these host ports. Free ports and stackd's own are omitted."""
    taken = {port for protocol in {protocol for protocol, _ in ports} for port in _listening_ports(protocol)} & set(ports)
    names = {port: describe_port_holder(*port) or "another program" for port in taken}
    return {port: name for port, name in names.items() if not name.startswith(_STACKD_HOLDER_PREFIXES)}


def _listening_ports(protocol: str) -> set[tuple[str, int]]:
    """Return the host ports that have a listening socket. /proc/net (proc(5)) is only the fallback for TCP, because reading it
    would delay each change of the routing mesh by milliseconds.
    """
    if protocol == "tcp":
        with suppress(OSError):
            return {(protocol, port) for port in sock_diag.listening_ports()}
    found = set()
    for table in (protocol, f"{protocol}6"):
        try:
            lines = Path("/proc/net", table).read_text().splitlines()[1:]
        except OSError:
            continue  # the host has no IPv6
        rows = (line.split() for line in lines)
        found |= {(protocol, int(row[1].rpartition(":")[2], 16)) for row in rows if row[3] == _LISTENING[protocol]}
    return found

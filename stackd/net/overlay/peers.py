"""Keeps the forwarding entries of each network's VXLAN device in sync with the tasks on other nodes.

Not thread-safe. Failed changes are retried by the next drift check.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence

from stackd.base.ids import NetworkId
from stackd.net.desired_state import Known, Peer
from stackd.net.kernel.vxlan import Reach
from stackd.net.overlay.apply import Kernel
from stackd.net.overlay.path_mtu import Paths
from stackd.net.overlay.plan import TUNNEL, AddTunnel, RemovePort
from stackd.net.overlay.tunnel import Tunnel, hosts_of, reach_of, tunnel_of, version_of

log = logging.getLogger(__name__)


class Spans:
    """The VXLAN devices of one node's overlay networks, and their entries for remote tasks."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._known: Known = {}
        self._paths = Paths()
        self._hosts: frozenset[str] = frozenset()
        self._told: dict[NetworkId, Reach] = {}
        self._refused: dict[NetworkId, str] = {}

    def heed(self, known: Known, peers: Sequence[Peer] = ()) -> None:
        """Store the desired networks from the managers. `peers` are the nodes of the encrypted networks."""
        self._known = known
        self._kernel.encrypted = frozenset(id for id, network in known.items() if network.encrypted)
        plain = frozenset(host for network in known.values() if not network.encrypted for host in hosts_of(network))
        self._hosts = plain | {peer.host for peer in peers}

    def measure(self) -> bool:
        """Measure the path MTU to the other hosts. Return True if it or the IP version has changed."""
        before = self._kernel.outer_mtu, self._kernel.version
        if self._hosts:
            self._kernel.outer_mtu, self._kernel.version = self._paths.largest(self._hosts), version_of(self._hosts)
        return before != (self._kernel.outer_mtu, self._kernel.version)

    def wanted(self, used: Collection[NetworkId]) -> Mapping[NetworkId, Tunnel]:
        """Return the VXLAN tunnels that are needed when the networks in `used` have local tasks."""
        found = ((id, tunnel_of(network)) for id, network in self._known.items() if id in used)
        return {id: tunnel for id, tunnel in found if tunnel is not None}

    def tell(self, used: Collection[NetworkId]) -> None:
        """Update the VXLAN entries, assuming that they haven't changed since the last update."""
        wanted = self.wanted(used)
        for id in self._told.keys() - wanted.keys():
            del self._told[id]
        for id, tunnel in wanted.items():
            reach = reach_of(self._known[id], tunnel.version)
            if self._told.get(id) == reach:
                continue
            try:
                before = self._told.pop(id, None) or self._open(id, tunnel)
                self._kernel.change_reach(id, before, reach)
                self._told[id] = reach
                self._refused.pop(id, None)
            except OSError as error:
                self._refuse(id, error)

    def renew(self, id: NetworkId) -> bool:
        """Delete a missing or broken VXLAN device, so that the next `sync` recreates it. Return True if it had been set up
        before.
        """
        self._kernel.carry_out(RemovePort(id, TUNNEL), {})
        return self._told.pop(id, None) is not None

    def mend(self) -> list[str]:
        """Restore VXLAN entries that were removed externally, and return a description of each repair."""
        lacking = []
        for id, reach in list(self._told.items()):
            try:
                present = self._kernel.reach(id)
                missing = self._kernel.change_reach(id, present, reach) if present != reach else 0
            except OSError as error:
                del self._told[id]
                self._refuse(id, error)
                continue
            if missing:
                lacking.append(f"{missing} VXLAN entries for remote tasks on network {id}")
        return lacking

    def faults(self, used: Collection[NetworkId]) -> list[str]:
        """Describe the VXLAN entries that are missing from the kernel, without changing anything."""
        found = []
        for id, tunnel in self.wanted(used).items():
            try:
                present = self._kernel.reach(id)
            except OSError:
                continue  # the plan already reports a missing VXLAN device
            wanted = reach_of(self._known[id], tunnel.version)
            missing = len(wanted.hosts.items() - present.hosts.items()) + len(
                wanted.neighbours.items() - present.neighbours.items()
            )
            if missing:
                found.append(f"network {id} is missing {missing} VXLAN entries for tasks on other nodes")
        return found

    def _open(self, id: NetworkId, tunnel: Tunnel) -> Reach:
        """Return the entries of a VXLAN device left by a previous daemon, or create the device and return no entries."""
        try:
            return self._kernel.reach(id)
        except OSError:
            self._kernel.carry_out(AddTunnel(id, tunnel), {})
            return Reach()

    def _refuse(self, id: NetworkId, error: OSError) -> None:
        """Log a VXLAN error, unless it repeats the network's previous error."""
        if self._refused.get(id) != str(error):
            self._refused[id] = str(error)
            log.warning("failed to connect the network to other nodes: network=%s error=%s", id, error)

"""The ways of this node's networks to other nodes: keeps the tunnels told of the tasks that are there.

Not for use by two threads at once. What fails is found again by the next look.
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
    """Those of the networks of one `kernel`."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel
        self._known: Known = {}
        self._paths = Paths()
        self._hosts: frozenset[str] = frozenset()
        self._told: dict[NetworkId, Reach] = {}
        self._refused: dict[NetworkId, str] = {}

    def heed(self, known: Known, peers: Sequence[Peer] = ()) -> None:
        """This is what managers say of the networks now. `peers` are the nodes of encrypted ones."""
        self._known = known
        self._kernel.encrypted = frozenset(id for id, network in known.items() if network.encrypted)
        plain = frozenset(host for network in known.values() if not network.encrypted for host in hosts_of(network))
        self._hosts = plain | {peer.host for peer in peers}

    def measure(self) -> bool:
        """See how large packets may be on the ways to the hosts; whether that has changed."""
        before = self._kernel.outer_mtu, self._kernel.version
        if self._hosts:
            self._kernel.outer_mtu, self._kernel.version = self._paths.largest(self._hosts), version_of(self._hosts)
        return before != (self._kernel.outer_mtu, self._kernel.version)

    def wanted(self, used: Collection[NetworkId]) -> Mapping[NetworkId, Tunnel]:
        """The tunnels that there are to be if these networks have tasks here."""
        found = ((id, tunnel_of(network)) for id, network in self._known.items() if id in used)
        return {id: tunnel for id, tunnel in found if tunnel is not None}

    def tell(self, used: Collection[NetworkId]) -> None:
        """Bring the tunnels up to date, as far as they are as they were left."""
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
        """A tunnel is gone, or isn't as it was made: the next `tell` makes another one. Whether it was there before."""
        self._kernel.carry_out(RemovePort(id, TUNNEL), {})
        return self._told.pop(id, None) is not None

    def mend(self) -> list[str]:
        """Put back what tunnels have been told and don't know any more; what that was, in words."""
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
                lacking.append(f"{missing} entries of network {id} for tasks on other nodes")
        return lacking

    def faults(self, used: Collection[NetworkId]) -> list[str]:
        """What the tunnels should know of other nodes and don't, in words. Changes nothing."""
        found = []
        for id, tunnel in self.wanted(used).items():
            try:
                present = self._kernel.reach(id)
            except OSError:
                continue  # there is no tunnel: a plan says so
            wanted = reach_of(self._known[id], tunnel.version)
            missing = len(wanted.hosts.items() - present.hosts.items()) + len(
                wanted.neighbours.items() - present.neighbours.items()
            )
            if missing:
                found.append(f"network {id} lacks {missing} entries for tasks on other nodes")
        return found

    def _open(self, id: NetworkId, tunnel: Tunnel) -> Reach:
        """What a tunnel knows that an earlier daemon has left; a new one knows nothing."""
        try:
            return self._kernel.reach(id)
        except OSError:
            self._kernel.carry_out(AddTunnel(id, tunnel), {})
            return Reach()

    def _refuse(self, id: NetworkId, error: OSError) -> None:
        """People are told once of each reason."""
        if self._refused.get(id) != str(error):
            self._refused[id] = str(error)
            log.warning("network ends at this node: network=%s error=%s", id, error)

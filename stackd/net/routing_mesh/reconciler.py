"""Reconciler for the routing mesh, which forwards published ports to tasks on other nodes.

If a process on the host already listens on a port, it keeps the port unless the service has a task on this node. Rules and
routes outlive the daemon, as tasks do.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future
from pathlib import Path

from stackd.net.kernel import forward_chain as passage
from stackd.net.kernel.conntrack import forget_flows
from stackd.net.kernel.nftables import Nft, NftFailed, Vigil, open_nft
from stackd.net.overlay.path_mtu import Paths
from stackd.net.overlay.tunnel import inner_mtu
from stackd.net.routing_mesh import rules
from stackd.net.routing_mesh.desired_state import NOWHERE, Entrance, NodeEntrances, entrances_after
from stackd.net.routing_mesh.routes import Routes
from stackd.util.reconciler import ReconcilerThread

log = logging.getLogger(__name__)

LOOK_SECONDS = 2.0
"""Interval between drift checks of the routing mesh."""

_ALIAS = "stackd "
_ALIAS_BYTES = 240
_TRIAL = ("192.0.2.1", "192.0.2.2")
"""Documentation addresses (RFC 5737), used to probe nftables support."""

Holders = Callable[[Collection[tuple[str, int]]], Mapping[tuple[str, int], str]]
"""Returns the host processes that listen on any of the given ports, excluding stackd's own listeners for tasks."""


class Mesh:
    """Keeps the routing mesh of the data directory `owner` in its desired state. Thread-safe."""

    def __init__(self, owner: Path, holders: Holders, leads_past: Callable[[str], bool] = lambda _service: False) -> None:
        """Create the reconciler. `overrides_host` returns True for services whose ports are forwarded even if a host process
        listens.
        """
        self.mended = 0
        """Number of repairs of external changes so far."""
        self.clashes: dict[str, str] = {}
        """A description of each port conflict with a host process, by port."""
        self._alias = (_ALIAS + str(owner.resolve()))[-_ALIAS_BYTES:]
        self._holders = holders
        self._leads_past = leads_past
        self._known = NOWHERE
        self._is_expecting = False
        self._routes = Routes()
        self._watcher = Vigil()
        self._nft: Nft | None = None
        self._has_zones = True
        self._loaded = self._listing = ""
        self._entrances: Sequence[Entrance] = ()
        """The mesh ports in the loaded nftables table."""
        self._generation = -1
        self._said = ""
        self._thread = ReconcilerThread[NodeEntrances]("mesh", self._reconcile, lambda: LOOK_SECONDS)

    def open(self) -> str:
        """Start the reconciler. Return the reason why this host can't join the routing mesh, or "" on success."""
        self._nft = open_nft()
        if self._nft is None:
            return "neither libnftables nor the nft command is installed"
        device = self._routes.device()
        if device is not None and device.alias != self._alias and Path(device.alias.removeprefix(_ALIAS)).is_dir():
            return f"another daemon on this host owns the device {rules.DEVICE}"
        try:
            self._nft.run(rules.zone_trial())
        except NftFailed as error:
            self._has_zones = False
            log.info(
                "conntrack zones are unavailable, connections from one client port to several nodes may collide: reason=%s",
                error,
            )
        try:
            trial = rules.table(_TRIAL[:1], (), _TRIAL[1], has_zones=self._has_zones) + rules.drop_table()
            self._nft.run(trial if device is None else "list tables")
            self._watcher.generation()
        except (NftFailed, OSError) as error:
            return f"the kernel rejected the routing mesh rules: {error}"
        self._thread.start()
        return ""

    def heed(self, message: NodeEntrances) -> None:
        """Queue an update of the mesh ports from a manager, without blocking."""
        self._thread.submit(message)

    def expect(self) -> None:
        """Set up the mesh device even without ports. During a Swarm migration, other hosts may already forward clients here."""
        self._is_expecting = True
        self._thread.wake()

    def settled(self) -> Future[None]:
        """Return a future that completes when all updates so far have been applied to the kernel, or have failed."""
        return self._thread.barrier()

    def close(self) -> None:
        """Stop the reconciler and leave the kernel state unchanged."""
        self._thread.close()
        if self._nft is not None:
            self._nft.close()
            self._nft = None
        self._watcher.close()
        self._routes.close()

    def remove(self) -> None:
        """Stop the reconciler and remove the mesh's device, routes and rules."""
        self._thread.close()
        self._clear()

    def _reconcile(self, is_requested: bool) -> None:
        for message in self._thread.drain():
            self._known = entrances_after(self._known, message)
        if self._known == NOWHERE:
            return
        try:
            self._settle(counts=not is_requested)
            self._said = ""
        except (OSError, NftFailed) as error:
            if self._said != str(error):
                self._said = str(error)
                log.warning("failed to configure the routing mesh, published ports reach only local tasks: error=%s", error)

    def _settle(self, *, counts: bool) -> None:
        """Apply the desired mesh state to the kernel."""
        known = self._known
        hosts = tuple(host for host in known.hosts if host != known.here)
        is_there = self._routes.has(rules.DEVICE)
        if not known.here or not hosts or not (known.entrances or is_there or self._is_expecting):
            self._clear()
            return  # an existing device stays after the last port is gone, because stopping tasks still reply
        if not is_there:
            was_there = bool(self._loaded)
            if not was_there:  # other hosts may send clients as soon as the device exists, so marks and zones must be ready
                self._load(hosts, (), known.here, counts=False)
            self._routes.clear()
            self._routes.add_device(known.here, inner_mtu(Paths().largest(hosts), 4), self._alias)
            counts = self._count("routing mesh device", counts and was_there)
        if self._routes.settle(hosts):
            self._count("routing mesh route to another host", counts)
        self._load(hosts, self._without_clashes(known), known.here, counts=counts)

    def _load(self, hosts: Sequence[str], entrances: Sequence[Entrance], here: str, *, counts: bool) -> None:
        assert self._nft is not None
        text = rules.table(hosts, entrances, here, has_zones=self._has_zones)
        if text == self._loaded and self._watcher.generation() == self._generation:
            return
        is_intact = bool(self._loaded) and self._list() == self._listing
        if text != self._loaded or not is_intact:
            has_same_hosts = is_intact and self._loaded == rules.table(hosts, self._entrances, here, has_zones=self._has_zones)
            self._nft.run(rules.change(hosts, self._entrances, entrances, here) if has_same_hosts else text)
            passage.grant(self._nft, rules.DEVICE)
            if text == self._loaded:
                self._count("routing mesh rules", counts)
            self._loaded, self._listing, self._entrances = text, self._list(), entrances
            self._forget_flows(entrances, here)
        self._generation = self._watcher.generation()

    def _list(self) -> str:
        assert self._nft is not None
        try:
            return self._nft.run(f"list table {rules.TABLE}")
        except NftFailed:
            return ""  # the table has been deleted

    def _clear(self) -> None:
        if self._nft is not None and (self._loaded or self._routes.has(rules.DEVICE)):
            self._nft.run(rules.drop_table())
            passage.revoke(self._nft, rules.DEVICE)
            self._routes.clear()
        self._loaded = self._listing = ""
        self.clashes = {}

    def _without_clashes(self, known: NodeEntrances) -> list[Entrance]:
        """Return the mesh ports that don't conflict with a host process, and record the conflicts."""
        elsewhere = [
            one
            for one in known.entrances
            if all(share.host != known.here for share in one.shares) and not self._leads_past(one.service)
        ]
        holders = self._holders([(one.protocol, one.number) for one in elsewhere])
        clashes = {
            str(one): f"port {one} of {one.service} is already in use on this node by {holder}"
            for one in elsewhere
            if (holder := holders.get((one.protocol, one.number)))
        }
        for port in clashes.keys() - self.clashes.keys():
            log.warning("%s: the routing mesh does not forward it from this node", clashes[port])
        self.clashes = clashes
        return [one for one in known.entrances if str(one) not in clashes]

    def _forget_flows(self, entrances: Sequence[Entrance], here: str) -> None:
        """Delete the UDP conntrack entries that point to hosts that no longer have a task for the port."""
        led = {one.number: {share.host for share in one.shares} for one in entrances if one.protocol == "udp"}
        if not led:
            return
        others = set(self._known.hosts) - {here}
        try:
            forget_flows(lambda flow: flow.port in led and flow.answered_by in others - led[flow.port])
        except OSError as error:
            log.info(
                "failed to delete stale conntrack entries, UDP clients may keep sending to a stopped task: error=%s", error
            )

    def _count(self, what: str, counts: bool) -> bool:
        if counts:
            self.mended += 1
            log.warning("repaired an external change to the network: what=%s", what)
        return False

"""Reconciler for the routing mesh, which forwards published ports to tasks on other nodes.

If a process on the host already listens on a port, it keeps the port unless the service has a task on this node. Rules and
routes outlive the daemon, as tasks do.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future
from pathlib import Path

from stackd.net.firewall.reconciler import sync_firewall
from stackd.net.kernel import refusals
from stackd.net.kernel.conntrack import Flow, forget_flows, keep_half_closed_connections
from stackd.net.kernel.filter_table import NO_FILTER, FilterTable
from stackd.net.kernel.forwarding import OWNER_ALIAS, Forwarding
from stackd.net.kernel.nftables import Nft, NftFailed, RulesetWatcher, open_nft
from stackd.net.kernel.removed_backends import RemovedBackends
from stackd.net.overlay.path_mtu import PathMtuCache
from stackd.net.overlay.tunnel import inner_mtu
from stackd.net.overlay.wireguard import payload_mtu
from stackd.net.routing_mesh import members, rules
from stackd.net.routing_mesh.desired_state import (
    NO_MESH,
    MeshPort,
    NodeMeshPorts,
    destinations_of,
    merge_mesh_update,
    without_hosts,
)
from stackd.net.routing_mesh.routes import MeshRoutes
from stackd.util.reconciler import ReconcilerThread

log = logging.getLogger(__name__)

CHECK_INTERVAL_SECONDS = 2.0
"""Interval at which the routing mesh's device, routes and rules in the kernel are compared with their desired state and
repaired.
"""

_ALIAS_BYTES = 240
_PROBE_HOSTS = ("192.0.2.1", "192.0.2.2")
"""Documentation addresses (RFC 5737), used to probe nftables support."""

FindPortOwners = Callable[[Collection[tuple[str, int]]], Mapping[tuple[str, int], str]]
"""Returns the host processes that listen on any of the given ports, excluding stackd's own listeners for tasks."""


class RoutingMeshReconciler:
    """Keeps this node's routing mesh (VXLAN device, routes and nftables rules) in its desired state. `owner` is the daemon's
    data directory, which marks the device as belonging to this daemon. Thread-safe.
    """

    def __init__(
        self, owner: Path, port_owners: FindPortOwners, overrides_host: Callable[[str], bool] = lambda _service: False
    ) -> None:
        """Create the reconciler for this node's routing mesh. `port_owners` finds host processes that already listen on
        published ports. `overrides_host` returns True for services whose ports are forwarded even if such a process exists.
        """
        self.repairs = 0
        """Number of times that a change made by another program to the routing mesh has been undone."""
        self.conflicts: dict[str, str] = {}
        """A message for each published port that the routing mesh doesn't forward because a process on this host already
        listens on it, by port.
        """
        self._alias = OWNER_ALIAS + str(owner.resolve())[len(OWNER_ALIAS) - _ALIAS_BYTES :]
        self._find_owners = port_owners
        self._overrides_host = overrides_host
        self.desired = NO_MESH
        self.uses_tunnel = False
        """True if the forwarding entries that were last written lead into the WireGuard tunnel."""
        self._dead: frozenset[str] = frozenset()
        self._removed: RemovedBackends[tuple[int, str]] = RemovedBackends()
        self._is_prepared = False
        self._watcher = RulesetWatcher()  # before the other sockets, since a kernel may lack it
        self._routes = MeshRoutes()
        self._routed: tuple[str, Mapping[str, str]] | None = None
        """This host's address and the other hosts for which the device and the routes are set up."""
        self._paths = PathMtuCache()
        self._check_device_at = time.monotonic() + CHECK_INTERVAL_SECONDS
        self._forwarding = Forwarding()
        self._members = FilterTable(members.TABLE)
        self._waiting = FilterTable(refusals.PORTS_TABLE)
        self._nft: Nft | None = None
        self._has_zones = True
        self._loaded = self._listing = ""
        self._ports: Sequence[MeshPort] = ()
        """The mesh ports in the loaded nftables table."""
        self._generation = -1
        self._last_error = ""
        self._thread = ReconcilerThread[NodeMeshPorts]("mesh", self._reconcile, lambda: CHECK_INTERVAL_SECONDS)

    def open(self) -> str:
        """Start the reconciler. Return the reason why this host can't join the routing mesh, or "" on success."""
        try:
            self._watcher.generation()
        except OSError:  # libnftables would print its own error
            return "stackd does not run as root, or the kernel lacks nftables"
        self._nft = open_nft()
        if self._nft is None:
            return "neither libnftables nor the nft command is installed"
        device = self._routes.device()
        if device is not None and device.alias != self._alias and Path(device.alias.removeprefix(OWNER_ALIAS)).is_dir():
            return f"another daemon on this host owns the device {rules.DEVICE}"
        try:
            self._nft.run(rules.render_zone_probe())
        except NftFailed as error:
            self._has_zones = False
            log.info(
                "conntrack zones are unavailable, connections from one client port to several nodes may collide: reason=%s",
                error,
            )
        try:
            probe = rules.render_table(_PROBE_HOSTS[:1], (), _PROBE_HOSTS[1], has_zones=self._has_zones) + rules.drop_table()
            self._nft.run(probe if device is None else "list tables")
        except NftFailed as error:
            return f"the kernel rejected the routing mesh rules: {error}"
        self._thread.start()
        return ""

    def submit(self, message: NodeMeshPorts) -> None:
        """Queue an update of the mesh ports from a manager, without blocking."""
        self._thread.submit(message)

    def set_dead_hosts(self, hosts: frozenset[str]) -> None:
        """Stop forwarding connections to these hosts, whatever the managers last said."""
        if hosts != self._dead:
            self._dead = hosts
            self._thread.wake()

    def prepare(self) -> None:
        """Set up the routing mesh's VXLAN device even though no port is published yet. During a migration from Docker Swarm,
        other hosts may already forward clients to this one.
        """
        self._is_prepared = True
        self._thread.wake()

    def barrier(self) -> Future[None]:
        """Return a future that completes when all routing mesh updates received from managers so far have been applied to the
        kernel, or have failed.
        """
        return self._thread.barrier()

    def close(self) -> None:
        """Stop the reconciler and keep forwarding. Clients stop waiting, because nothing else would end that."""
        self._thread.close()
        if self.desired.waiting:
            self._let_wait(())
        if self._nft is not None:
            self._nft.close()
            self._nft = None
        self._watcher.close()
        self._routes.close()
        self._forwarding.close()
        self._members.close()
        self._waiting.close()

    def remove(self) -> None:
        """Stop the reconciler and remove the mesh's device, routes and rules."""
        self._thread.close()
        self._clear()
        self._members.load(NO_FILTER)
        self._waiting.load(NO_FILTER)

    def _reconcile(self, is_requested: bool) -> None:
        before = self.desired.waiting
        for message in self._thread.drain():
            self.desired = merge_mesh_update(self.desired, message)
        if is_requested:  # a port's clients wait from before it loses its last host until after it has the next
            self._let_wait({*before, *self.desired.waiting})
        if self.desired != NO_MESH:
            self._forward(is_requested)
        else:
            self.uses_tunnel = False
        if is_requested:
            self._let_wait(self.desired.waiting)

    def _let_wait(self, ports: Collection[int]) -> None:
        try:
            self._waiting.load(refusals.port_filter(ports))
        except (OSError, NftFailed) as error:
            log.warning("failed to change the published ports whose clients wait for a task: error=%s", error)

    def _forward(self, is_requested: bool) -> None:
        try:
            try:
                self._filter_senders()
            finally:
                self._apply(count_repairs=not is_requested)
            self.uses_tunnel = self.desired.tunnel is not None
            self._last_error = ""
        except (OSError, NftFailed) as error:
            if self._last_error != str(error):
                self._last_error = str(error)
                log.warning("failed to configure the routing mesh, published ports reach only local tasks: error=%s", error)

    def _filter_senders(self) -> None:
        """Load the firewall rules that accept VXLAN packets only from the cluster's nodes. They also protect overlay networks,
        so they are loaded even if the routing mesh has no ports.
        """
        self._members.load(members.build_filter(self.desired.senders))
        self._count_repair("firewall rules for VXLAN senders", self._members.repair())

    def _apply(self, *, count_repairs: bool) -> None:
        """Create, update or remove the routing mesh's VXLAN device, routes and nftables rules to match the published ports and
        hosts that managers sent.
        """
        self._release_stuck_connections()
        desired = without_hosts(self.desired, self._dead)
        destinations = destinations_of(desired)
        hosts = tuple(sorted(destinations))
        has_device = self._routes.has(rules.DEVICE)
        if not desired.here or not hosts or not (desired.entrances or has_device or self._is_prepared):
            self._clear()
            return  # an existing device stays after the last port is gone, because stopping tasks still reply
        if desired.path_mtu != self._paths.limit or (desired.tunnel is not None) != self.uses_tunnel:
            self._paths.limit = desired.path_mtu
            self._check_device_at = 0.0
        if self._routed is not None and self._routed[0] != desired.here:
            self._check_device_at = 0.0
        is_check_due = count_repairs or time.monotonic() >= self._check_device_at  # frequent updates must not postpone it
        if has_device and not is_check_due and (desired.here, destinations) == self._routed:
            # Only ports have changed. Reading routes and interfaces would wait for the kernel, which exiting tasks keep busy.
            self._load(hosts, self._without_conflicts(desired), desired.here, count_repairs=False)
            return
        self._routed = None
        if self._routes.has_lost(desired.here):
            self._clear()
            return  # other nodes would send their replies to the lost address
        if not has_device:
            had_device = bool(self._loaded)
            if not had_device:  # other hosts may send clients as soon as the device exists, so marks and zones must be ready
                self._load(hosts, (), desired.here, count_repairs=False)
            self._routes.clear()
            self._routes.add_device(desired.here, self._mtu(desired, hosts), self._alias)
            sync_firewall()
            count_repairs = self._count_repair("routing mesh device", count_repairs and had_device)
        elif is_check_due:
            self._check_device_at = time.monotonic() + 2 * CHECK_INTERVAL_SECONDS
            if self._routes.repair_device(desired.here, self._mtu(desired, hosts)):
                count_repairs = self._count_repair("settings of the routing mesh device", count_repairs)
        if self._routes.sync(destinations):
            self._count_repair("routing mesh route to another host", count_repairs)
        self._load(hosts, self._without_conflicts(desired), desired.here, count_repairs=count_repairs)
        for what in self._forwarding.sync():
            self._count_repair(what, count_repairs)
        self._routed = desired.here, destinations

    def _mtu(self, desired: NodeMeshPorts, hosts: Collection[str]) -> int:
        """Return the MTU of the mesh's device. Paths are measured between the hosts' real addresses."""
        if desired.tunnel is None:
            return inner_mtu(self._paths.path_mtu(hosts), 4)
        endpoints = {entry.endpoint for entry in desired.tunnel if entry.host != desired.here}
        return inner_mtu(payload_mtu(self._paths.path_mtu(endpoints)), 4)

    def _load(self, hosts: Sequence[str], ports: Sequence[MeshPort], here: str, *, count_repairs: bool) -> None:
        assert self._nft is not None
        text = rules.render_table(hosts, ports, here, has_zones=self._has_zones)
        if text == self._loaded and self._watcher.generation() == self._generation:
            return
        is_intact = bool(self._loaded) and self._list() == self._listing
        if text != self._loaded or not is_intact:
            has_same_hosts = is_intact and self._loaded == rules.render_table(
                hosts, self._ports, here, has_zones=self._has_zones
            )
            self._nft.run(rules.render_update(hosts, self._ports, ports, here) if has_same_hosts else text)
            keep_half_closed_connections()
            if text == self._loaded:
                self._count_repair("routing mesh rules", count_repairs)
            before, self._loaded, self._listing, self._ports = self._ports, text, self._list(), ports
            self._removed.add(_remote_backends(before, here) - _remote_backends(ports, here), time.monotonic())
            if any(one.protocol == "udp" for one in (*before, *ports)):
                forget_flows(stale_flow_test(before, ports, hosts, here))
        self._generation = self._watcher.generation()

    def _release_stuck_connections(self) -> None:
        """Let the clients that still try to connect to a removed host reach another with their next SYN."""
        if overdue := self._removed.take_due(time.monotonic()):
            overdue -= _remote_backends(self._ports, self.desired.here)
            forget_flows(is_stuck=lambda flow: (flow.port, flow.reply_source) in overdue)

    def _list(self) -> str:
        assert self._nft is not None
        try:
            return self._nft.run(f"list table {rules.TABLE}")
        except NftFailed:
            return ""  # the table has been deleted

    def _clear(self) -> None:
        if self._nft is not None and (self._loaded or self._routes.has(rules.DEVICE)):
            self._nft.run(rules.drop_table())
            self._routes.clear()
            sync_firewall()
            self._forwarding.sync()
        self._loaded = self._listing = ""
        self.conflicts = {}

    def _without_conflicts(self, desired: NodeMeshPorts) -> list[MeshPort]:
        """Return the routing mesh ports that this node should forward, leaving out those on which another process on this host
        already listens. Record those in `conflicts`.
        """
        remote = [
            one
            for one in desired.entrances
            if all(share.host != desired.here for share in one.shares) and not self._overrides_host(one.service)
        ]
        port_owners = self._find_owners([(one.protocol, one.number) for one in remote])
        conflicts = {
            str(one): f"port {one} of {one.service} is already in use on this node by {owner_name}"
            for one in remote
            if (owner_name := port_owners.get((one.protocol, one.number)))
        }
        for port in conflicts.keys() - self.conflicts.keys():
            log.warning("%s: the routing mesh does not forward the port from this node", conflicts[port])
        self.conflicts = conflicts
        return [one for one in desired.entrances if str(one) not in conflicts]

    def _count_repair(self, what: str, count_repairs: bool) -> bool:
        if count_repairs:
            self.repairs += 1
            log.warning("repaired an external change to the network: what=%s", what)
        return False


def _remote_backends(ports: Sequence[MeshPort], here: str) -> set[tuple[int, str]]:
    """Return each TCP port with each other host that serves it."""
    tcp_ports = (port for port in ports if port.protocol == "tcp")
    return {(port.number, share.host) for port in tcp_ports for share in port.shares if share.host != here}


def stale_flow_test(
    before: Sequence[MeshPort], after: Sequence[MeshPort], hosts: Collection[str], here: str
) -> Callable[[Flow], bool]:
    """Return a predicate that selects the UDP conntrack entries that no longer lead to a task after the routing mesh's ports
    have changed.

    Such an entry points to a host that has no task for the port any more. Or it ends at this host, which has none, because the
    client began to send before the port was published.
    """
    serving: dict[int, set[str]] = {one.number: set() for one in before if one.protocol == "udp"}
    serving |= {one.number: {share.host for share in one.shares} for one in after if one.protocol == "udp"}
    others = {*hosts, *(share.host for one in before for share in one.shares)} - {here}

    def is_stale(flow: Flow) -> bool:
        if flow.port not in serving:
            return False
        if flow.reply_source in others:
            return flow.reply_source not in serving[flow.port]
        return bool(serving[flow.port]) and here not in serving[flow.port] and flow.ends_at_host

    return is_stale

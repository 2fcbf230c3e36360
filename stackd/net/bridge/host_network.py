"""The node-local bridge network for tasks run without Docker: one Linux bridge per stackd daemon, a veth pair per task (an
endpoint), published ports and outbound NAT.

Ownership is recorded only in the kernel. The bridge's interface alias names the daemon's data directory, the veths are the
bridge's ports, and the nftables table is named after the bridge. So a restarted daemon can find everything (`reopen`) and
remove leftovers. The bridge is removed with its last endpoint.

All operations are idempotent and thread-safe, and take a few milliseconds.
"""

from __future__ import annotations

import errno
import logging
import os
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from contextlib import AbstractContextManager, nullcontext
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path

from stackd.base.errors import Retry, TaskFault
from stackd.net.bridge import ipam
from stackd.net.bridge.ipam import BridgeEndpoint
from stackd.net.firewall.reconciler import sync_firewall
from stackd.net.kernel import masquerade
from stackd.net.kernel.conntrack import Flow, forget_flows, keep_half_closed_connections
from stackd.net.kernel.forwarding import OWNER_ALIAS, Forwarding
from stackd.net.kernel.host_interfaces import DEFAULT_MTU, HostInterfaces
from stackd.net.kernel.netlink import Link, Netlink
from stackd.net.kernel.nftables import NftFailed, RulesetWatcher
from stackd.net.kernel.table_drift import has_drifted
from stackd.net.ports import rules as ports
from stackd.net.ports.backend import detect_port_backend
from stackd.net.ports.rules import HostPort, PublishedPort
from stackd.net.ports.sharing import PortRegistry

log = logging.getLogger(__name__)

_ALIAS_BYTES = 240
"""Maximum length of the bridge's interface alias, which records the directory of the daemon that owns it. The kernel stores at
most 255 bytes.
"""

_TASK_INTERFACE = "eth0"

_SUBNET_ATTEMPTS = 5


class BridgeNetwork:
    """The node-local Linux bridge of one stackd daemon, and the task interfaces (endpoints) attached to it."""

    def __init__(self, owner: Path, pools: Sequence[IPv4Network] = ipam.DEFAULT_POOLS) -> None:
        """Set up the management of a Linux bridge for the daemon whose state is in the directory `owner`. The bridge itself is
        created when the first task needs it.
        """
        self.publishing = detect_port_backend()
        self._nft = self.publishing.nft
        self._alias = (OWNER_ALIAS + str(owner.resolve()))[-_ALIAS_BYTES:]
        self._pools = pools
        self._lock = threading.Lock()
        self._watcher = RulesetWatcher() if self._nft is not None else None
        self._netlink = Netlink()
        self._forwarding = Forwarding()
        self._bridge: Link | None = None
        self._subnet: IPv4Network | None = None
        self._endpoints: dict[str, BridgeEndpoint] = {}
        self._ports = PortRegistry()
        self._mtu = DEFAULT_MTU

    def reopen(
        self,
        endpoints: Mapping[str, IPv4Address],
        published: Mapping[str, tuple[PublishedPort, ...]],
        closed: Set[str] = frozenset(),
    ) -> None:
        """Take over the existing bridge after a daemon restart, given the addresses (`endpoints`) and published ports of the
        remaining tasks by veth name. Other veths on the bridge are deleted.

        The tasks named in `closed` get no new connections.
        """
        with self._lock:
            links = self._netlink.links()
            self._bridge = next((link for link in links if link.alias == self._alias), None)
            self._endpoints = {name: BridgeEndpoint(name, address) for name, address in endpoints.items()}
            self._ports.clear()
            if self._bridge is None:
                self._endpoints.clear()  # all connectivity was lost with the bridge; the next task creates a new one
                return
            for name, held in published.items():
                self._ports.register(name, str(endpoints[name]), held)
                if name not in closed:
                    self._ports.open(name)
            for link in links:
                if link.master == self._bridge.index and link.name not in endpoints:
                    self._netlink.delete(link.name)
            if not endpoints:
                self._take_down()
                return
            self._subnet = _subnet_containing(next(iter(endpoints.values())), self._pools)
            self._enable_forwarding()

    def allocate(self, name: str) -> BridgeEndpoint:
        """Allocate an IP address on the bridge for the task whose veth is called `name`, creating the bridge if needed. Raises
        TaskFault if no address is free.
        """
        with self._lock:
            if name in self._endpoints:
                return self._endpoints[name]
            subnet = self._bring_up()
            taken = {endpoint.address for endpoint in self._endpoints.values()}
            endpoint = BridgeEndpoint(name, ipam.choose_address(subnet, taken))
            self._endpoints[name] = endpoint
            return endpoint

    @property
    def gateway(self) -> IPv4Address:
        """Return the host's IP address on the bridge, which tasks use as their default gateway. At least one task must have an
        address on the bridge.
        """
        with self._lock:
            assert self._subnet is not None
            return ipam.gateway(self._subnet)

    def attach(self, endpoint: BridgeEndpoint, namespace: str, *, routed: bool = True, sealed: bool = False) -> None:
        """Connect a task's network namespace (a path such as /proc/PID/ns/net) to the bridge with a veth pair, and assign the
        task's address.

        With `routed` it also gets a default route; without one it reaches only the bridge's subnet. If it is `sealed`, its
        interface stays down, so that it can't reach the host either.
        """
        with self._lock:
            assert self._bridge is not None
            assert self._subnet is not None
            self._netlink.delete(endpoint.name)
            descriptor = os.open(namespace, os.O_RDONLY)
            try:
                mac = ipam.hardware_address(endpoint.address)
                self._netlink.add_veth(endpoint.name, self._bridge.index, _TASK_INTERFACE, descriptor, mac, mtu=self._mtu)
            finally:
                os.close(descriptor)
            with Netlink.inside(namespace) as inner:
                inner.set_up(inner.index("lo"))
                index = inner.index(_TASK_INTERFACE)
                inner.add_address(index, IPv4Interface((endpoint.address, self._subnet.prefixlen)))
                if not sealed:
                    inner.set_up(index)
                if routed:
                    inner.add_default_route(index, ipam.gateway(self._subnet))

    def reserve(self, name: str, published: Sequence[PublishedPort]) -> tuple[PublishedPort, ...]:
        """Reserve the published host ports that nftables will forward to the task whose veth is called `name`. Ports served by
        a userspace proxy are handled elsewhere.

        Return the ports that the task doesn't share with another task. Nothing is forwarded to it until `publish`.
        """
        with self._lock:
            self._netlink.set_hairpin(name)  # with br_netfilter, a task's call to its own port returns through its veth
            return self._ports.register(name, str(self._endpoints[name].address), published)

    def publish(self, name: str) -> None:
        """Start forwarding new connections on a task's reserved host ports to that task, in addition to any other tasks that
        share the ports. `name` is the task's veth. Raises TaskFault.
        """
        with self._lock:
            assert self._bridge is not None
            changed = self._ports.open(name)
            if not changed:
                return
            try:
                if self._nft is None:
                    raise NftFailed("nftables became unavailable after the task was prepared")
                self._update_ports(changed)
            except NftFailed as error:
                self._ports.close(name)
                raise TaskFault("net.port.publish", f"cannot publish ports: {error.message}") from error
            self._delete_stale_flows(changed, lambda flow: flow.ends_at_host)

    def shares_port(self, name: str) -> bool:
        """Return True if another task on the bridge shares one of this task's published ports."""
        with self._lock:
            return self._ports.shares_port(name)

    def withdraw(self, name: str) -> None:
        """Stop forwarding new connections on published ports to the task whose veth is called `name`. Existing connections
        continue.
        """
        with self._lock:
            self._update_ports(self._ports.close(name))

    def release_ports(self, name: str) -> None:
        """Release the published host ports of a stopped task, identified by the name of its veth."""
        with self._lock:
            self._release_ports(name)

    def release(self, name: str) -> None:
        """Detach a task from the bridge: delete its veth `name` and free its address and published ports. Detaching the last
        task also removes the bridge and its firewall rules.
        """
        with self._lock:
            if name not in self._endpoints:
                return
            self._release_ports(name)
            del self._endpoints[name]
            self._netlink.delete(name)
            if not self._endpoints:
                self._take_down()

    def repair(self) -> list[str]:
        """Undo changes that other programs made to the tasks' Linux bridge and its firewall rules, and return a description of
        each repair.

        A task's deleted veth isn't recreated. Raises OSError, NftFailed or TaskFault.
        """
        with self._lock:
            return [*self._repair_bridge(), *self._repair_rules()] if self._bridge is not None else []

    def use_nftables(self) -> bool:
        """Switch from the userspace relay to nftables if that has become available, and return True if it is in use. Running
        tasks keep their relays. Raises OSError or NftFailed.
        """
        with self._lock:
            if self._nft is not None:
                return True
            self.publishing = detect_port_backend()
            self._nft = self.publishing.nft
            if self._nft is None:
                return False
            self._watcher = RulesetWatcher()
            if self._bridge is not None:
                self._enable_forwarding()
            return True

    def close(self) -> None:
        """Close the netlink sockets and leave the kernel state unchanged."""
        self._netlink.close()
        self._forwarding.close()
        if self._watcher is not None:
            self._watcher.close()

    def _repair_bridge(self) -> Iterator[str]:
        assert self._bridge is not None
        assert self._subnet is not None
        links = {link.name: link for link in self._netlink.links()}
        found = links.get(self._bridge.name)
        if found != self._bridge:
            yield f"bridge {self._bridge.name}"
            self._remove_own()
            self._make_bridge(self._subnet)
        elif not found.is_up:
            yield f"bridge {found.name} (was down)"
            self._netlink.set_up(found.index)
        address = IPv4Interface((ipam.gateway(self._subnet), self._subnet.prefixlen))
        if (self._bridge.index, address) not in self._netlink.addresses():
            yield f"address {address} of bridge {self._bridge.name}"
            self._netlink.add_address(self._bridge.index, address)
        self._mtu = HostInterfaces(tuple(links.values()), tuple(self._netlink.unicast_routes())).mtu
        for name in self._endpoints:
            link = links.get(name)
            if link is not None and link.mtu != self._mtu:
                self._netlink.set_mtu(link.index, self._mtu)  # the host's MTU has changed; the bridge follows its ports
            if link is not None and not (link.is_up and link.master == self._bridge.index):
                yield f"bridge port {name}"
                self._netlink.join(link.index, self._bridge.index)

    def _repair_rules(self) -> Iterator[str]:
        assert self._bridge is not None
        yield from (f"sysctl {name}" for name in self._sysctls() if _enable_sysctl(name))
        yield from self._sync_forwarding()
        if self._nft is None or self._watcher is None or not self._watcher.has_changed():
            return
        with self._watcher.checking():
            if not has_drifted(self._nft.run, f"ip {self._bridge.name}", self._render_table()):
                return
            self._load_table()
        self._delete_untranslated_flows()
        yield f"nftables rules of bridge {self._bridge.name}"

    def _release_ports(self, name: str) -> None:
        host_ports = [port.host_port for port in self._ports.published(name)]
        self._update_ports(self._ports.drop(name))
        if host_ports:
            address = str(self._endpoints[name].address)
            self._delete_stale_flows(host_ports, lambda flow: flow.reply_source == address)

    def _update_ports(self, host_ports: Sequence[HostPort]) -> None:
        """Update the nftables rules that forward these host ports to tasks."""
        if host_ports and self._bridge is not None:
            self._change(
                "".join(
                    ports.render_port(self._bridge.name, host_port, self._ports.targets(host_port)) for host_port in host_ports
                )
            )

    def _delete_stale_flows(self, host_ports: Sequence[HostPort], is_stale: Callable[[Flow], bool]) -> None:
        """Delete the stale UDP conntrack entries of these host ports, so that their clients get a new target."""
        numbers = {host_port.number for host_port in host_ports if host_port.protocol == "udp"}
        if numbers:
            forget_flows(lambda flow: flow.port in numbers and is_stale(flow))

    def _delete_untranslated_flows(self) -> None:
        """Delete the UDP conntrack entries that were made while the bridge's NAT rules were missing: those of clients that
        reached no task, and those of tasks that weren't masqueraded.
        """
        self._delete_stale_flows(tuple(self._ports.host_ports()), lambda flow: flow.ends_at_host)
        tasks = {str(endpoint.address) for endpoint in self._endpoints.values()}
        forget_flows(lambda flow: flow.reply_destination in tasks and flow.reply_source == flow.address)

    def _change(self, change: str) -> None:
        """Apply nft commands to the bridge's nftables table. If that fails, for example because another program flushed the
        ruleset, reload the whole table.
        """
        if self._nft is None:
            self._load_table()
            return
        with self._changing():
            try:
                self._nft.run(change)
            except NftFailed:
                self._load_table()

    def _changing(self) -> AbstractContextManager[None]:
        return self._watcher.changing() if self._watcher is not None else nullcontext()

    def _bring_up(self) -> IPv4Network:
        """Ensure that the bridge exists with its address, sysctls and rules, recreating it if it was deleted. Return its
        subnet.
        """
        if self._bridge is not None and self._subnet is not None:
            if not self._has_bridge(self._bridge):
                for what in self._repair_bridge():
                    log.warning("repaired an external change to the network: what=%s", what)
            return self._subnet
        self._remove_orphans()
        for _ in range(_SUBNET_ATTEMPTS):
            subnet = ipam.choose_subnet(self._netlink.routes(), self._pools)
            self._make_bridge(subnet)
            if not self._is_gateway_shared(subnet):
                return subnet
            self._take_down()
        raise TaskFault("net.bridge", "cannot create a bridge: another program keeps taking its subnet", retry=Retry.LATER)

    def _is_gateway_shared(self, subnet: IPv4Network) -> bool:
        """Return True if another daemon on this host has chosen the same subnet at the same moment."""
        gateway = ipam.gateway(subnet)
        return sum(address.ip == gateway for _, address in self._netlink.addresses()) > 1

    def _has_bridge(self, bridge: Link) -> bool:
        """Return True if the bridge still exists. Listing all interfaces would take longer with every task."""
        return self._netlink.has(bridge.name) and self._netlink.index(bridge.name) == bridge.index

    def _make_bridge(self, subnet: IPv4Network) -> None:
        self._bridge = self._new_bridge(ipam.hardware_address(ipam.gateway(subnet)))
        self._subnet = subnet
        self._netlink.add_address(self._bridge.index, IPv4Interface((ipam.gateway(subnet), subnet.prefixlen)))
        self._netlink.set_up(self._bridge.index)
        self._enable_forwarding()

    def _new_bridge(self, hardware_address: bytes) -> Link:
        for name in ipam.bridge_names():
            try:
                index = self._netlink.add_bridge(name, hardware_address)
            except OSError as error:
                if error.errno == errno.EEXIST:
                    continue
                raise TaskFault("net.bridge", f"cannot create bridge {name}: {error.strerror}") from error
            self._netlink.set_alias(index, self._alias)
            return Link(index, name, alias=self._alias)
        raise TaskFault(
            "net.bridge", "cannot create a bridge: all names from stackd0 to stackd255 are in use", retry=Retry.LATER
        )

    def _enable_forwarding(self) -> None:
        """Enable IP forwarding and load the bridge's firewall rules."""
        assert self._bridge is not None
        for name in self._sysctls():
            _enable_sysctl(name)
        with self._changing():
            self._load_table()
            sync_firewall()
            self._sync_forwarding()
        keep_half_closed_connections()
        self._mtu = HostInterfaces.read().mtu

    def _sync_forwarding(self) -> list[str]:
        """Enable IP forwarding for stackd's network devices only, or disable it once none is left. Return a description of each
        external change that was undone.
        """
        return self._forwarding.sync() if self._is_filtered else []

    @property
    def _is_filtered(self) -> bool:
        """Return True if IP forwarding can be limited to this bridge instead of being enabled host-wide. That requires
        nftables, and an interface alias that marks the bridge as stackd's.
        """
        return self._nft is not None and self._alias.startswith(OWNER_ALIAS)

    def _sysctls(self) -> tuple[str, ...]:
        """Return the sysctls that must be enabled for tasks on the bridge to be reachable.

        route_localnet lets replies to clients on 127.0.0.1 arrive over the bridge. The first chain of the bridge's nftables
        table prevents its abuse.
        """
        assert self._bridge is not None
        localnet = f"net/ipv4/conf/{self._bridge.name}/route_localnet"
        return (localnet,) if self._is_filtered else ("net/ipv4/ip_forward", localnet)

    def _load_table(self) -> None:
        """Replace the bridge's nftables table with the full rules for outbound NAT and all published ports.

        Without the nftables tools, only the masquerade rule is loaded, over netlink, and an existing table that still forwards
        ports to tasks is kept.
        """
        assert self._bridge is not None
        assert self._subnet is not None
        if self._nft is None:
            if self.publishing.has_egress and not any(self._ports.host_ports()):
                masquerade.load(self._bridge.name, self._subnet)
            return
        self._nft.run(self._render_table())

    def _render_table(self) -> str:
        assert self._bridge is not None
        assert self._subnet is not None
        rules = ports.render_table(self._bridge.name, self._subnet)
        for host_port in self._ports.host_ports():
            rules += ports.render_port(self._bridge.name, host_port, self._ports.targets(host_port))
        return rules

    def _take_down(self) -> None:
        if self._bridge is None:
            return
        self._remove_own()
        self._bridge = self._subnet = None
        self._ports.clear()

    def _remove_orphans(self) -> None:
        """Remove the bridges of stackd daemons whose state directory has been deleted, since those daemons can no longer do
        so.
        """
        for link in self._netlink.links():
            directory = link.alias.removeprefix(OWNER_ALIAS)
            if link.alias.startswith(OWNER_ALIAS + "/") and not os.path.isdir(directory):
                self._remove(link)

    def _remove_own(self) -> None:
        """Remove this daemon's Linux bridge. If it was already deleted and another daemon's bridge now has the same name, leave
        that one alone.
        """
        assert self._bridge is not None
        found = next((link for link in self._netlink.links() if link.name == self._bridge.name), self._bridge)
        if found.alias == self._alias:
            self._remove(found)

    def _remove(self, bridge: Link) -> None:
        """Remove a bridge with its nftables table and its rules in the host's firewall."""
        if self._nft is not None:
            self._nft.run(ports.drop_table(bridge.name))
        elif self.publishing.has_egress:
            masquerade.drop(bridge.name)
        self._netlink.delete_index(bridge.index)  # another daemon's new bridge may have its name by now
        sync_firewall()
        self._sync_forwarding()


def open_loopback(namespace: str) -> None:
    """Bring up the loopback interface of a network namespace."""
    with Netlink.inside(namespace) as inner:
        inner.set_up(inner.index("lo"))


def _subnet_containing(address: IPv4Address, pools: Sequence[IPv4Network]) -> IPv4Network:
    """Return the bridge's subnet, derived from the address of a task on it and the pools from which bridge subnets are
    allocated.
    """
    return IPv4Network((address, ipam.prefix_length(next((p for p in pools if address in p), pools[0]))), strict=False)


def _enable_sysctl(name: str) -> bool:
    """Enable a sysctl, and return True if it was off. An enabled one isn't written, because it may be read-only in a
    container.
    """
    path = Path("/proc/sys", name)
    if path.read_text().strip() == "1":
        return False
    path.write_text("1")
    return True

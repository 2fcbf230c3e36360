"""Operations inside a task's network namespace: its overlay interfaces and its load balancer rules.

An open `OverlayEndpoint` keeps the namespace alive, so it must be closed as soon as the task has stopped.
"""

from __future__ import annotations

import os
from collections.abc import Container
from contextlib import suppress
from functools import partial
from ipaddress import ip_interface
from pathlib import Path

from stackd.net.dns import sockets
from stackd.net.kernel import namespaces
from stackd.net.kernel.conntrack import UdpFlow, delete_flows, has_flows, has_udp_senders, keep_half_closed_connections
from stackd.net.kernel.netlink import Netlink
from stackd.net.kernel.nftables import NftFailed, RulesetWatcher, open_nft
from stackd.net.overlay import load_balancer
from stackd.net.overlay.load_balancer import VipBackends
from stackd.net.overlay.load_balancer_netlink import encode_backend_update
from stackd.net.overlay.plan import ConfigureInterface, InterfaceState, subnet_of

GATEWAY_INTERFACE = "eth0"
"""Name of a task's interface on the node-local bridge, which carries outbound traffic and published ports. The overlay network
code doesn't manage it.
"""


class OverlayEndpoint:
    """An open handle on a task's network namespace at the path `namespace`, for configuring the task's overlay interfaces and
    load balancer rules.
    """

    def __init__(self, namespace: str) -> None:
        self.descriptor = os.open(namespace, os.O_RDONLY)
        self._path = f"/proc/self/fd/{self.descriptor}"
        self._netlink, self._watcher = namespaces.inside(self._path, lambda: (Netlink(), RulesetWatcher()))
        self._backends: VipBackends | None = None
        self._isolation_chain = ""
        self._shrunk_vips: set[str] = set()
        """Virtual IPs that have lost backends, and may still have stale UDP conntrack entries."""

    def close(self) -> None:
        """Close the handle on the namespace, and leave its interfaces and rules in place."""
        self._netlink.close()
        self._watcher.close()
        os.close(self.descriptor)

    def interfaces(self) -> dict[str, InterfaceState]:
        """Return the state of the task's overlay network interfaces by name: all of its interfaces except `lo` and `eth0`,
        which carries outbound traffic.
        """
        links = {link.index: link for link in self._netlink.links() if link.name not in ("lo", GATEWAY_INTERFACE)}
        addresses, subnets = self._netlink.addresses(), self._netlink.subnets()
        return {
            link.name: InterfaceState(
                is_up=link.is_up,
                addresses=frozenset(str(address) for at, address in addresses if at == index),
                subnets=frozenset(str(subnet) for at, subnet in subnets if at == index),
            )
            for index, link in links.items()
        }

    def set_mtu(self, interface: str, mtu: int) -> None:
        """Set the MTU of an interface. Existing connections adapt to it."""
        self._netlink.set_mtu(self._netlink.index(interface), mtu)

    def follow_host_mtu(self, mtu: int, *, may_raise: bool) -> None:
        """Give the task's outbound interface the host's `mtu`. Without `may_raise`, a lower MTU is kept."""
        for link in self._netlink.links():
            if link.name == GATEWAY_INTERFACE and (link.mtu > mtu or (may_raise and link.mtu < mtu)):
                self._netlink.set_mtu(link.index, mtu)

    def remove(self, interface: str) -> None:
        self._netlink.delete(interface)

    def configure(self, missing: ConfigureInterface) -> None:
        """Bring an interface up, and add its missing addresses and routes. The kernel adds the routes of new addresses
        itself.
        """
        index = self._netlink.index(missing.veth.interface)
        self._netlink.set_up(index)
        if any(":" in address for address in missing.addresses):
            namespaces.inside(self._path, partial(_allow_v6, missing.veth.interface))
        for address in missing.addresses:
            self._netlink.add_address(index, ip_interface(address))
        for address in missing.veth.addresses:
            if address not in missing.addresses and subnet_of(address) in missing.subnets:
                with suppress(FileExistsError):
                    self._netlink.add_subnet_route(index, ip_interface(address))

    def load_rules(self, wanted: VipBackends, gate: str = "") -> None:
        """Load into a task's network namespace the nftables rules that balance the `wanted` virtual IPs over their backends.
        `gate` is an optional chain that blocks traffic from other tasks on the node-local bridge. Raises NftFailed.
        """
        before, previous_chain = self._backends, self._isolation_chain
        if wanted == (before or {}) and gate == previous_chain:
            return
        self._backends, self._isolation_chain = None, ""  # the state is unknown if loading fails
        with self._watcher.changing():
            is_incremental = before and wanted and bool(gate) == bool(previous_chain)
            if not (is_incremental and self._change(before or {}, wanted, previous_chain, gate)):
                self._run(load_balancer.render_table(wanted, GATEWAY_INTERFACE, gate))
                namespaces.inside(self._path, keep_half_closed_connections)
        self._backends, self._isolation_chain = wanted, gate
        changed = {address: tasks for address, tasks in (before or {}).items() if tasks != wanted.get(address)}
        if shrunk := {address for address, tasks in changed.items() if set(tasks) - set(wanted.get(address, ()))}:
            self._shrunk_vips |= shrunk
            self.delete_stale_flows(force=False)

    def delete_stale_flows(self, *, force: bool = True) -> None:
        """Delete the task's UDP conntrack entries that still lead to backends that were removed from a virtual IP.

        Scanning the conntrack table takes milliseconds. So without `force`, it is deferred while the task has no UDP socket
        that could use the entries.
        """
        if self._shrunk_vips:
            with suppress(OSError):  # without conntrack access, the entries expire after two minutes
                namespaces.inside(self._path, partial(self._delete_stale_flows, force))

    def _delete_stale_flows(self, force: bool) -> None:
        if has_flows():
            if not (force or has_udp_senders()):
                return
            delete_flows(partial(_is_stale, self._backends or {}, self._shrunk_vips))
        self._shrunk_vips = set()

    def clear(self) -> None:
        """Delete stackd's nftables tables for load balancing and DNS from a container's network namespace. Errors are ignored,
        because leftover rules are harmless once the container has left its networks.
        """
        for table in (load_balancer.TABLE, sockets.TABLE):
            with suppress(NftFailed):
                self._run(f"add table {table}\ndelete table {table}\n")

    def repair(self) -> bool:
        """Reload a task's nftables rules for load balancing and for isolation from other tasks if another program has changed
        any rules in its namespace. Return True if they differed. Raises NftFailed.
        """
        if not self._watcher.has_changed():
            return False
        before = self._listing()
        self._run(load_balancer.render_table(self._backends or {}, GATEWAY_INTERFACE, self._isolation_chain))
        self._watcher.accept()
        return self._listing() != before

    def _change(self, before: VipBackends, wanted: VipBackends, previous_chain: str, isolation_chain: str) -> bool:
        """Apply an incremental change to the task's load balancer rules. Return False if the table isn't as we left it and
        needs a full reload.
        """
        try:
            if isolation_chain == previous_chain and (batch := encode_backend_update(before, wanted)):
                self._watcher.load(batch)
            else:
                self._run(
                    load_balancer.render_update(before, wanted)
                    + (load_balancer.render_isolation_update(isolation_chain) if isolation_chain != previous_chain else "")
                )
        except (NftFailed, OSError):
            return False
        return True

    def _listing(self) -> str:
        try:
            return self._run(f"list table {load_balancer.TABLE}")
        except NftFailed:
            return ""  # the table was deleted or never loaded

    def _run(self, text: str) -> str:
        """Run nft commands in the task's network namespace, using a temporary libnftables context. A long-lived context would
        cache the table, which takes megabytes with many services.
        """
        nft = open_nft(self._path)
        if nft is None:
            raise NftFailed("neither libnftables nor the nft command is installed")
        try:
            return nft.run(text)
        finally:
            nft.close()


def _allow_v6(interface: str) -> None:
    """Enable IPv6 on an interface, since Docker disables it in containers. Skip the write if it is on: the sysctl may be
    read-only.
    """
    setting = Path("/proc/sys/net/ipv6/conf", interface, "disable_ipv6")
    if setting.exists() and setting.read_text().strip() != "0":
        setting.write_text("0")


def _is_stale(backends: VipBackends, addresses: Container[str], flow: UdpFlow) -> bool:
    return flow.address in addresses and flow.reply_source not in backends.get(flow.address, ())

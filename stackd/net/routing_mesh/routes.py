"""The routing mesh's VXLAN device, with a policy route to each other host. Only packets with that host's mark use the route."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path

from stackd.net.constants import vxlan_port
from stackd.net.kernel.netlink import Link
from stackd.net.kernel.vxlan import VxlanEntries, VxlanNetlink
from stackd.net.overlay.tunnel import hardware_address
from stackd.net.routing_mesh.rules import DEVICE, mark_of

_VNI = 0
"""VXLAN ID of the routing mesh. Overlay networks use IDs from 4096 up."""

_PRIORITY = 2000
"""Priority of the policy rules: after the local table (0) and before the main table (32766)."""

_SYSCTLS = {
    f"ipv4/conf/{DEVICE}/rp_filter": "2",
    f"ipv4/conf/{DEVICE}/route_localnet": "1",
    f"ipv6/conf/{DEVICE}/disable_ipv6": "1",
}
"""Required sysctls. Forwarded clients have arbitrary source addresses, and replies to clients on 127.0.0.1 arrive on this
device. IPv6 would bypass the filter in the mesh's table; a host without IPv6 lacks that sysctl.
"""


class MeshRoutes(VxlanNetlink):
    """An rtnetlink socket with the operations on the routing mesh's device and routes."""

    def device(self) -> Link | None:
        return next((link for link in self.links() if link.name == DEVICE), None)

    def has_lost(self, here: str) -> bool:
        """Return True if the host is on the subnet of its advertised address `here`, but has another address there.

        The mesh's device must not get such an address, because the host would answer ARP for its next owner. The address of a
        NAT router is on no subnet of the host.
        """
        device = self.device()
        address = IPv4Address(here)
        others = [own for index, own in self.addresses() if device is None or index != device.index]
        return all(own.ip != address for own in others) and any(address in own.network for own in others)

    def add_device(self, here: str, mtu: int, alias: str) -> None:
        """Create the routing mesh's VXLAN device and bring it up. It gets this host's address `here`, so that packets sent
        through it have a source address.

        Raises FileExistsError if another daemon on this host has the device.
        """
        namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        try:
            # udev replaces the random MAC address of a device that is created without one.
            self.add_tunnel(DEVICE, _VNI, vxlan_port(), namespace, mtu=mtu, IFLA_ADDRESS=_hardware(here).hex(":"))
        finally:
            os.close(namespace)
        index = self.index(DEVICE)
        self.set_alias(index, alias)
        self.add_address(index, IPv4Interface(here))
        self.set_up(index)

    def repair_device(self, here: str, mtu: int) -> bool:
        """Restore the MAC address, IP address and state of the routing mesh's device, and return True if one was wrong. Also
        give it the current `mtu`.
        """
        device = self.device()
        if device is None:
            return False
        addresses = {address for index, address in self.addresses() if index == device.index and address.version == 4}
        lacks_address = IPv4Interface(here) not in addresses
        if device.hardware_address != _hardware(here):
            self.set_hardware_address(device.index, _hardware(here))
        if lacks_address:
            self.add_address(device.index, IPv4Interface(here))
        for former in addresses - {IPv4Interface(here)}:  # another host may have it now
            self.delete_address(device.index, former)
        if not device.is_up:
            self.set_up(device.index)
        if device.mtu != mtu:
            self.set_mtu(device.index, mtu)
        return device.hardware_address != _hardware(here) or lacks_address or not device.is_up

    def sync(self, hosts: Mapping[str, str]) -> int:
        """Set up the routing mesh's VXLAN forwarding entries, routes and policy rules for exactly these other hosts, each with
        the address to which its VXLAN packets go. Return the number that were missing.
        """
        index = self.index(DEVICE)
        for name, value in _SYSCTLS.items():
            path = Path("/proc/sys/net", name)
            if path.exists() and path.read_text().strip() != value:
                path.write_text(value)
        known = {host: _hardware(host) for host in hosts}
        wanted = VxlanEntries({hardware: hosts[host] for host, hardware in known.items()}, known)
        missing = self.update_entries(index, self.entries(index), wanted)
        marks = {mark_of(host): host for host in hosts}
        rules, routes = self._marks(), self.route_tables()
        for mark in rules - marks.keys():
            self.delete_mark_rule(mark, _PRIORITY)
        for mark, host in marks.items():
            if mark not in routes:
                self.set_table_route(mark, index, host)
            if mark not in rules:
                self.add_mark_rule(mark, _PRIORITY)
            missing += mark not in routes or mark not in rules
        return missing

    def clear(self) -> None:
        """Delete the mesh device and its policy rules."""
        for mark in self._marks():
            with suppress(FileNotFoundError):
                self.delete_mark_rule(mark, _PRIORITY)
        self.delete(DEVICE)

    def _marks(self) -> set[int]:
        """Return the firewall marks of the routing mesh's policy routing rules in the kernel. There is one mark per other
        host.
        """
        return {mark for mark in self.mark_rules() if mark >> 24 == mark_of("0.0.0.0") >> 24}


def _hardware(host: str) -> bytes:
    return hardware_address(IPv4Address(host).packed)

"""The device between the hosts, and a route through it to each of them: marked packets take it, all others don't see it.

Formats: linux/fib_rules.h, linux/rtnetlink.h; attributes have the numbers that they have there.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path

from stackd.net.kernel.netlink import Link
from stackd.net.kernel.vxlan import Forwarding, Reach
from stackd.net.overlay.tunnel import PORT, hardware_address
from stackd.net.routing_mesh.rules import DEVICE, mark_of

_VNI = 0
"""Networks have ids from 4096 on."""

_PRIORITY = 2000
"""After the host's own addresses, before its usual routes (0 and 32766)."""

_SETTINGS = {"ip_forward": "1", f"conf/{DEVICE}/rp_filter": "2", f"conf/{DEVICE}/route_localnet": "1"}
"""Clients that other hosts have let in come from anywhere; answers to those on 127.0.0.1 come in here."""


class Routes(Forwarding):
    """A routing socket on this host."""

    def device(self) -> Link | None:
        return next((link for link in self.links() if link.name == DEVICE), None)

    def add_device(self, here: str, mtu: int, alias: str) -> None:
        """Make it, up. It has this host's own address too, so that what is sent through it has a sender. Raises
        FileExistsError if another daemon of this host has one."""
        namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        try:
            self.add_tunnel(DEVICE, _VNI, PORT, namespace, mtu=mtu)
        finally:
            os.close(namespace)
        index = self.index(DEVICE)
        self.set_alias(index, alias)
        self.set_hardware_address(index, _hardware(here))
        self.add_address(index, IPv4Interface(here))
        self.set_up(index)

    def settle(self, hosts: Collection[str]) -> int:
        """Have a way to each of these hosts, and to no others; how many were missing."""
        index = self.index(DEVICE)
        for name, value in _SETTINGS.items():
            path = Path("/proc/sys/net/ipv4", name)
            if path.read_text().strip() != value:
                path.write_text(value)
        known = {host: _hardware(host) for host in hosts}
        wanted = Reach({hardware: host for host, hardware in known.items()}, known)
        missing = self.change_reach(index, self.reach(index), wanted)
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
        """Remove the device and all that leads to it."""
        for mark in self._marks():
            with suppress(FileNotFoundError):
                self.delete_mark_rule(mark, _PRIORITY)
        self.delete(DEVICE)

    def _marks(self) -> set[int]:
        """Those for which there is a rule of ours."""
        return {mark for mark in self.mark_rules() if mark >> 24 == mark_of("0.0.0.0") >> 24}


def _hardware(host: str) -> bytes:
    return hardware_address(IPv4Address(host).packed)

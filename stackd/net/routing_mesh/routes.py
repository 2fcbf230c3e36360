"""The device between the hosts, and a route through it to each of them: marked packets take it, all others don't see it.

Formats: linux/fib_rules.h, linux/rtnetlink.h; attributes have the numbers that they have there.
"""

from __future__ import annotations

import os
import socket
import struct
import sys
from collections.abc import Collection
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path

from stackd.net.kernel.netlink import Link, attribute, message, read_attributes
from stackd.net.kernel.vxlan import Forwarding, Reach
from stackd.net.overlay.tunnel import PORT, hardware_address
from stackd.net.routing_mesh.rules import DEVICE, mark_of

_VNI = 0
"""Networks have ids from 4096 on."""

_NEWLINK = 16
_NEWROUTE, _GETROUTE = 24, 26
_NEWRULE, _DELRULE, _GETRULE = 32, 33, 34
_ACK, _CREATE_NEW, _CREATE_OR_REPLACE = 0x5, 0x605, 0x505
_IFLA_ADDRESS = 1
_RULE_PRIORITY, _RULE_MARK, _RULE_TABLE = 6, 10, 15
_TO_TABLE = 1
_ROUTE_LINK, _ROUTE_GATEWAY, _ROUTE_TABLE = 4, 5, 15
_UNSPECIFIED_TABLE, _STATIC, _UNICAST, _ON_LINK = 0, 4, 1, 4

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
        hardware = attribute(_IFLA_ADDRESS, _hardware(here))
        self._request(message(_NEWLINK, _ACK, struct.pack("=BxHiII", socket.AF_UNSPEC, 0, index, 0, 0) + hardware))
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
        rules, routes = self._marks(), self._tables()
        for mark in rules - marks.keys():
            self._rule(_DELRULE, _ACK, mark)
        for mark, host in marks.items():
            if mark not in routes:
                self._add_route(mark, host, index)
            if mark not in rules:
                self._rule(_NEWRULE, _CREATE_NEW, mark)
            missing += mark not in routes or mark not in rules
        return missing

    def clear(self) -> None:
        """Remove the device and all that leads to it."""
        for mark in self._marks():
            with suppress(FileNotFoundError):
                self._rule(_DELRULE, _ACK, mark)
        self.delete(DEVICE)

    def _marks(self) -> set[int]:
        """Those for which there is a rule of ours."""
        marks = set()
        for body in self._dump(_GETRULE, struct.pack("=12B", socket.AF_INET, *bytes(11))):
            known = dict(read_attributes(body[12:]))
            mark, table = (int.from_bytes(known.get(kind, b""), sys.byteorder) for kind in (_RULE_MARK, _RULE_TABLE))
            if mark and mark == table and mark >> 24 == mark_of("0.0.0.0") >> 24:
                marks.add(mark)
        return marks

    def _tables(self) -> set[int]:
        """Those that have a route."""
        dump = self._dump(_GETROUTE, struct.pack("=BBBBBBBBI", socket.AF_INET, 0, 0, 0, 0, 0, 0, 0, 0))
        return {int.from_bytes(dict(read_attributes(body[12:])).get(_ROUTE_TABLE, b""), sys.byteorder) for body in dump}

    def _rule(self, kind: int, flags: int, mark: int) -> None:
        header = struct.pack("=BBBBBBBBI", socket.AF_INET, 0, 0, 0, _UNSPECIFIED_TABLE, 0, 0, _TO_TABLE, 0)
        self._request(
            message(
                kind,
                flags,
                header
                + attribute(_RULE_PRIORITY, struct.pack("=I", _PRIORITY))
                + attribute(_RULE_MARK, struct.pack("=I", mark))
                + attribute(_RULE_TABLE, struct.pack("=I", mark)),
            )
        )

    def _add_route(self, table: int, host: str, index: int) -> None:
        header = struct.pack("=BBBBBBBBI", socket.AF_INET, 0, 0, 0, _UNSPECIFIED_TABLE, _STATIC, 0, _UNICAST, _ON_LINK)
        self._request(
            message(
                _NEWROUTE,
                _CREATE_OR_REPLACE,
                header
                + attribute(_ROUTE_GATEWAY, IPv4Address(host).packed)
                + attribute(_ROUTE_LINK, struct.pack("=i", index))
                + attribute(_ROUTE_TABLE, struct.pack("=I", table)),
            )
        )


def _hardware(host: str) -> bytes:
    return hardware_address(IPv4Address(host).packed)

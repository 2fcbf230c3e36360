"""Netlink sockets, and the rtnetlink operations on links, addresses, routes and policy rules.

A socket belongs to the network namespace in which it was opened, whichever thread uses it. Errors are raised as OSError with
the kernel's errno. pyroute2 encodes the requests. The dumps of links, addresses and routes are parsed here, because every
reconcile reads them for every task (design/networks). Formats: rtnetlink(7), linux/if_link.h, linux/rtnetlink.h.
"""

from __future__ import annotations

import errno
import fcntl
import os
import socket
import struct
import sys
from collections.abc import Container, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Interface, IPv6Network
from typing import Self

from stackd.net.kernel import namespaces
from stackd.net.kernel.codec import (
    ACK,
    CREATE_NEW,
    CREATE_OR_REPLACE,
    DUMP,
    HEADER_BYTES,
    decode,
    encode,
    nested,
    split_attributes,
    split_messages,
)

NETLINK_NETFILTER = 12

_NLMSG_ERROR, _NLMSG_DONE = 2, 3
_SIOCGIFINDEX = 0x8933
_IFF_UP, _IFA_F_NODAD, _RTNH_F_ONLINK, _RTEXT_FILTER_SKIP_STATS = 1, 2, 4, 8
_IFLA_ADDRESS, _IFLA_IFNAME, _IFLA_MTU, _IFLA_MASTER, _IFLA_IFALIAS = 1, 3, 4, 10, 20
_IFA_ADDRESS, _IFA_LOCAL = 1, 2
_RTA_DST, _RTA_OIF, _RTA_GATEWAY, _RTA_PRIORITY, _RTA_METRICS, _RTA_TABLE = 1, 4, 5, 6, 8, 15
_RTAX_MTU, _RTM_TYPE_OFFSET = 2, 7
_RT_TABLE_MAIN, _RTPROT_KERNEL, _RTPROT_STATIC, _RTN_UNICAST, _FR_ACT_TO_TBL = 254, 2, 4, 1, 1
_RT_SCOPE_UNIVERSE, _RT_SCOPE_LINK = 0, 253
_RTN_UNREACHABLE = 7
_LAST_METRIC = 65535
_NO_MASTER = 0xFFFFFFFF
_RECEIVE_BYTES = 1 << 16

_UP = {"flags": _IFF_UP, "change": _IFF_UP}
_STATIC_ROUTE = {"family": socket.AF_INET, "proto": _RTPROT_STATIC, "type": _RTN_UNICAST}


@dataclass(frozen=True, slots=True)
class Link:
    """A network interface. `master` is the index of its bridge, or 0. Comparisons ignore its settings."""

    index: int
    name: str
    master: int = 0
    alias: str = ""
    is_up: bool = field(default=False, compare=False)
    mtu: int = field(default=0, compare=False)
    hardware_address: bytes = field(default=b"", compare=False)


@dataclass(frozen=True, slots=True)
class Route:
    """An IPv4 unicast route. `index` is its interface, or 0 if it has several. `mtu` is 0 unless the route has its own."""

    destination: IPv4Network
    index: int
    table: int = _RT_TABLE_MAIN
    metric: int = 0
    mtu: int = 0

    @property
    def is_default(self) -> bool:
        """Return True if this is a default route of the main routing table."""
        return self.destination.prefixlen == 0 and self.table == _RT_TABLE_MAIN


class NetlinkSocket:
    """A blocking netlink socket of any protocol. Not thread-safe."""

    def __init__(self, protocol: int = socket.NETLINK_ROUTE) -> None:
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol)
        self._socket.bind((0, 0))

    @classmethod
    def inside(cls, namespace: str) -> Self:
        """Open a netlink socket in the network namespace at the path `namespace`."""
        return namespaces.inside(namespace, cls)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._socket.close()

    def request(self, kind: str, flags: int, fields: Mapping[str, object], **attributes: object) -> None:
        """Send one netlink change request of a type such as "RTM_NEWLINK", with header fields and attributes under pyroute2's
        names. Raises OSError if the kernel rejects it.
        """
        self.send_batch(encode(kind, flags, fields, **attributes))

    def send_batch(self, batch: bytes, *, ignore: Container[int] = ()) -> None:
        """Send encoded netlink change requests to the kernel, and raise OSError for the first failure whose errno isn't in
        `ignore`.

        The kernel processes the batch during the send, so all acknowledgements are queued when that returns.
        """
        self._socket.send(batch)
        codes = []
        with suppress(BlockingIOError):
            while data := self._socket.recv(_RECEIVE_BYTES, socket.MSG_DONTWAIT):
                codes += [_errno(message) for kind, message in split_messages(data) if kind == _NLMSG_ERROR]
        for code in codes or [errno.EPROTO]:
            if code and code not in ignore:
                raise OSError(code, os.strerror(code))

    def ask(self, request: bytes) -> tuple[int, bytes]:
        """Send a request whose response is one short message, and return that message's type and bytes. It may be an error."""
        self._socket.send(request)
        return next(split_messages(self._socket.recv(4096)))

    def dump(self, request: bytes) -> list[bytes]:
        """Send a dump request, and return the messages of the response with their headers."""
        self._socket.send(request)
        messages: list[bytes] = []
        while True:
            for kind, message in split_messages(self._socket.recv(_RECEIVE_BYTES)):
                if kind == _NLMSG_ERROR and (code := _errno(message)):
                    raise OSError(code, os.strerror(code))
                if kind in (_NLMSG_DONE, _NLMSG_ERROR):
                    return messages
                messages.append(message)


class Netlink(NetlinkSocket):
    """An rtnetlink socket. Not thread-safe."""

    def links(self) -> list[Link]:
        """Return all interfaces of the namespace."""
        return self._links()

    def links_without_master(self) -> list[Link]:
        """Return the interfaces that aren't part of a bridge, bond or VRF. Linux before 5.16 lacks the filter, and returns
        none.
        """
        return self._links(IFLA_MASTER=_NO_MASTER)

    def _links(self, **filters: int) -> list[Link]:
        links = []
        for message in self.dump(dump_request("RTM_GETLINK", IFLA_EXT_MASK=_RTEXT_FILTER_SKIP_STATS, **filters)):
            index, flags = struct.unpack_from("=4xiI", message, HEADER_BYTES)
            attributes = split_attributes(message, HEADER_BYTES + 16)
            name, alias = (_text(attributes.get(kind, b"")) for kind in (_IFLA_IFNAME, _IFLA_IFALIAS))
            master, mtu = (_number(attributes.get(kind, b"")) for kind in (_IFLA_MASTER, _IFLA_MTU))
            links.append(Link(index, name, master, alias, bool(flags & _IFF_UP), mtu, attributes.get(_IFLA_ADDRESS, b"")))
        return links

    def addresses(self) -> list[tuple[int, IPv4Interface | IPv6Interface]]:
        """Return all addresses, each with the index of its interface."""
        addresses: list[tuple[int, IPv4Interface | IPv6Interface]] = []
        for message in self.dump(dump_request("RTM_GETADDR")):
            family, prefix, index = struct.unpack_from("=BBxxi", message, HEADER_BYTES)
            attributes = split_attributes(message, HEADER_BYTES + 8)
            kind = IPv4Interface if family == socket.AF_INET else IPv6Interface
            addresses.append((index, kind((attributes.get(_IFA_LOCAL) or attributes[_IFA_ADDRESS], prefix))))
        return addresses

    def routes(self) -> list[IPv4Network]:
        """Return the destinations of all IPv4 routes except default routes."""
        return [
            IPv4Network((route[_RTA_DST], prefix)) for prefix, _, route in self._routes(socket.AF_INET) if _RTA_DST in route
        ]

    def unicast_routes(self) -> Iterator[Route]:
        """Yield the IPv4 routes of all tables that lead to other machines, including default routes."""
        for message in self.dump(dump_request("RTM_GETROUTE", socket.AF_INET)):
            if message[HEADER_BYTES + _RTM_TYPE_OFFSET] == _RTN_UNICAST:
                route = split_attributes(message, HEADER_BYTES + 12)
                index, table, metric = (_number(route.get(kind, b"")) for kind in (_RTA_OIF, _RTA_TABLE, _RTA_PRIORITY))
                mtu = _number(split_attributes(route.get(_RTA_METRICS, b"")).get(_RTAX_MTU, b""))
                yield Route(IPv4Network((route.get(_RTA_DST, 0), message[HEADER_BYTES + 1])), index, table, metric, mtu)

    def subnets(self) -> list[tuple[int, IPv4Network | IPv6Network]]:
        """Return the directly connected subnets of the main routing table, each with the index of its interface."""
        return [
            (_number(route[_RTA_OIF]), (IPv4Network if len(route[_RTA_DST]) == 4 else IPv6Network)((route[_RTA_DST], prefix)))
            for prefix, table, route in self._routes(socket.AF_UNSPEC)
            if table == _RT_TABLE_MAIN and _RTA_GATEWAY not in route and _RTA_DST in route and _RTA_OIF in route
        ]

    def route_tables(self) -> set[int]:
        """Return the IDs of the routing tables that have an IPv4 route."""
        return {table for _, table, _ in self._routes(socket.AF_INET)}

    def mark_rules(self) -> set[int]:
        """Return the firewall marks that an IPv4 policy rule sends to the routing table of the same number."""
        rules = (decode("RTM_NEWRULE", message) for message in self.dump(dump_request("RTM_GETRULE", socket.AF_INET)))
        return {mark for rule in rules if (mark := rule.get_attr("FRA_FWMARK")) and mark == rule.get_attr("FRA_TABLE")}

    def index(self, name: str) -> int:
        """Return the index of an interface. Raises OSError if it doesn't exist."""
        # Like if_nametoindex(3), but in the namespace of this socket.
        return int(struct.unpack_from("16xi", fcntl.ioctl(self._socket, _SIOCGIFINDEX, struct.pack("40s", name.encode())))[0])

    def has(self, name: str) -> bool:
        """Return True if an interface with this name exists."""
        try:
            return bool(self.index(name))
        except OSError:
            return False

    def add_link(self, name: str, kind: str, data: object = None, **attributes: object) -> None:
        """Create an interface of a kind such as "vxlan". `data` holds the attributes that are specific to the kind."""
        info = nested(IFLA_INFO_KIND=kind, IFLA_INFO_DATA=data)
        self.request("RTM_NEWLINK", CREATE_NEW, {}, IFLA_IFNAME=name, IFLA_LINKINFO=info, **attributes)

    def add_bridge(self, name: str, hardware_address: bytes) -> int:
        """Create a bridge and return its index. The MAC address is fixed: the default one changes with the bridge's ports."""
        self.add_link(name, "bridge", IFLA_ADDRESS=hardware_address.hex(":"))
        return self.index(name)

    def add_veth(self, name: str, bridge: int, peer: str, namespace: int, hardware_address: bytes, *, mtu: int = 1500) -> None:
        """Create a veth pair: `name` is up and in the bridge, `peer` is down, in the namespace of the descriptor `namespace`.

        Each end gets one queue, which is all that a veth uses; by default the kernel allocates one per CPU.
        """
        sizes = {"IFLA_MTU": mtu, "IFLA_NUM_TX_QUEUES": 1, "IFLA_NUM_RX_QUEUES": 1}
        other = nested(IFLA_IFNAME=peer, IFLA_ADDRESS=hardware_address.hex(":"), IFLA_NET_NS_FD=namespace, **sizes)
        info = nested(IFLA_INFO_KIND="veth", IFLA_INFO_DATA=nested(VETH_INFO_PEER=other))
        self.request("RTM_NEWLINK", CREATE_NEW, _UP, IFLA_IFNAME=name, IFLA_LINKINFO=info, IFLA_MASTER=bridge, **sizes)

    def delete(self, name: str) -> bool:
        """Delete an interface, and its peer if it is a veth. Return False if it doesn't exist."""
        try:
            self.request("RTM_DELLINK", ACK, {}, IFLA_IFNAME=name)
        except OSError as error:
            if error.errno == errno.ENODEV:
                return False
            raise
        return True

    def delete_index(self, index: int) -> None:
        """Delete the interface with this index, if it still exists."""
        self.send_batch(encode("RTM_DELLINK", ACK, {"index": index}), ignore=(errno.ENODEV,))

    def set_alias(self, index: int, alias: str) -> None:
        self.request("RTM_NEWLINK", ACK, {"index": index}, IFLA_IFALIAS=alias)

    def set_hardware_address(self, index: int, address: bytes) -> None:
        self.request("RTM_NEWLINK", ACK, {"index": index}, IFLA_ADDRESS=address.hex(":"))

    def set_hairpin(self, name: str) -> None:
        """Let a bridge send frames back through the port `name` on which they arrived."""
        port = nested(IFLA_INFO_SLAVE_KIND="bridge", IFLA_INFO_SLAVE_DATA=nested(IFLA_BRPORT_MODE=1))
        self.request("RTM_NEWLINK", ACK, {}, IFLA_IFNAME=name, IFLA_LINKINFO=port)

    def set_mtu(self, index: int, mtu: int) -> None:
        self.request("RTM_NEWLINK", ACK, {"index": index}, IFLA_MTU=mtu)

    def set_up(self, index: int) -> None:
        self.request("RTM_NEWLINK", ACK, {"index": index, **_UP})

    def join(self, index: int, bridge: int) -> None:
        """Add an interface to a bridge and bring it up."""
        self.request("RTM_NEWLINK", ACK, {"index": index, **_UP}, IFLA_MASTER=bridge)

    def add_address(self, index: int, interface: IPv4Interface | IPv6Interface) -> None:
        """Add an IP address to an interface so that it is usable at once: IPv6 duplicate address detection is skipped."""
        family, flags = (socket.AF_INET, 0) if interface.version == 4 else (socket.AF_INET6, _IFA_F_NODAD)
        fields = {"family": family, "prefixlen": interface.network.prefixlen, "flags": flags, "index": index}
        self.request("RTM_NEWADDR", CREATE_NEW, fields, IFA_LOCAL=str(interface.ip), IFA_ADDRESS=str(interface.ip))

    def delete_address(self, index: int, interface: IPv4Interface | IPv6Interface) -> None:
        family = socket.AF_INET if interface.version == 4 else socket.AF_INET6
        fields = {"family": family, "prefixlen": interface.network.prefixlen, "index": index}
        self.request("RTM_DELADDR", ACK, fields, IFA_LOCAL=str(interface.ip), IFA_ADDRESS=str(interface.ip))

    def add_subnet_route(self, index: int, interface: IPv4Interface | IPv6Interface) -> None:
        """Add the route to an address's own subnet, in the form that the kernel creates along with the address."""
        is_v4, subnet = interface.version == 4, interface.network
        family, scope = (socket.AF_INET, _RT_SCOPE_LINK) if is_v4 else (socket.AF_INET6, _RT_SCOPE_UNIVERSE)
        fields = {"family": family, "dst_len": subnet.prefixlen, "proto": _RTPROT_KERNEL, "scope": scope, "type": _RTN_UNICAST}
        source = str(interface.ip) if is_v4 else None
        self.request("RTM_NEWROUTE", CREATE_NEW, fields, RTA_DST=str(subnet.network_address), RTA_OIF=index, RTA_PREFSRC=source)

    def add_unreachable_route(self, network: IPv4Network | IPv6Network) -> None:
        """Refuse the packets for a network whenever it has no other route, instead of sending them to the default gateway."""
        self._change_unreachable_route("RTM_NEWROUTE", CREATE_OR_REPLACE, network)

    def delete_unreachable_route(self, network: IPv4Network | IPv6Network) -> None:
        self._change_unreachable_route("RTM_DELROUTE", ACK, network)

    def _change_unreachable_route(self, kind: str, flags: int, network: IPv4Network | IPv6Network) -> None:
        family = socket.AF_INET if network.version == 4 else socket.AF_INET6
        fields = {"family": family, "dst_len": network.prefixlen, "proto": _RTPROT_STATIC, "type": _RTN_UNREACHABLE}
        self.request(kind, flags, fields, RTA_DST=str(network.network_address), RTA_PRIORITY=_LAST_METRIC)

    def add_default_route(self, index: int, gateway: IPv4Address) -> None:
        self.request("RTM_NEWROUTE", CREATE_NEW, _STATIC_ROUTE, RTA_GATEWAY=str(gateway), RTA_OIF=index)

    def set_table_route(self, table: int, index: int, gateway: str) -> None:
        """Set the default route of a routing table. The gateway is on-link, so it needn't be in a subnet of the interface."""
        fields = {**_STATIC_ROUTE, "flags": _RTNH_F_ONLINK}
        self.request("RTM_NEWROUTE", CREATE_OR_REPLACE, fields, RTA_GATEWAY=gateway, RTA_OIF=index, RTA_TABLE=table)

    def add_mark_rule(self, mark: int, priority: int) -> None:
        """Add an IPv4 policy rule that sends packets with a firewall mark to the routing table of the same number."""
        self._change_mark_rule("RTM_NEWRULE", CREATE_NEW, mark, priority)

    def delete_mark_rule(self, mark: int, priority: int) -> None:
        self._change_mark_rule("RTM_DELRULE", ACK, mark, priority)

    def _change_mark_rule(self, kind: str, flags: int, mark: int, priority: int) -> None:
        fields = {"family": socket.AF_INET, "action": _FR_ACT_TO_TBL}
        self.request(kind, flags, fields, FRA_PRIORITY=priority, FRA_FWMARK=mark, FRA_TABLE=mark)

    def _routes(self, family: int) -> Iterator[tuple[int, int, dict[int, bytes]]]:
        """Yield the prefix length, the table and the raw attributes of each route."""
        for message in self.dump(dump_request("RTM_GETROUTE", family)):
            attributes = split_attributes(message, HEADER_BYTES + 12)
            yield message[HEADER_BYTES + 1], _number(attributes.get(_RTA_TABLE, b"")), attributes


@cache
def dump_request(kind: str, family: int = socket.AF_UNSPEC, **attributes: int) -> bytes:
    """Return the rtnetlink request for all objects of one type and address family."""
    return encode(kind, DUMP, {"family": family}, **attributes)


def _errno(message: bytes) -> int:
    return -int(struct.unpack_from("=i", message, HEADER_BYTES)[0])


def _number(data: bytes) -> int:
    return int.from_bytes(data, sys.byteorder)


def _text(data: bytes) -> str:
    return data.rstrip(b"\0").decode(errors="replace")

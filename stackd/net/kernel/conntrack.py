"""What the kernel remembers of UDP clients: where the first datagram of one went, all that follow go, for as long as they come.

So when an endpoint is gone, or has come where nobody was, what leads elsewhere has to be forgotten. TCP needs none of this: its
connections end. Formats: linux/netfilter/nfnetlink_conntrack.h; attributes have the numbers that they have there.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from stackd.net.kernel.netlink import Netlink, attribute, message, read_attributes

_NETLINK_NETFILTER, _SUBSYSTEM = 12, 1
_GET, _DELETE = (_SUBSYSTEM << 8 | number for number in (1, 2))
_ORIGINAL, _REPLY = 1, 2
_IP, _PROTOCOL = 1, 2
_V4_SOURCE, _V4_DESTINATION = 1, 2
_PROTOCOL_NUMBER, _DESTINATION_PORT = 1, 3
_NESTED = 0x8000
_REQUEST, _ACKNOWLEDGED = 0x1, 0x4
LOOPBACKS = ("7F", "00000000000000000000000001000000")
"""How addresses of the loopback end in the tables of /proc/net: 127.0.0.0/8, also as IPv6, and ::1."""
_IPV4 = struct.pack("!BBH", socket.AF_INET, 0, 0)


class Flow(NamedTuple):
    """What one client sends: to which address and port, and who answers."""

    address: str
    port: int
    answered_by: str


def forget_flows(is_stale: Callable[[Flow], bool]) -> int:
    """Forget those UDP flows, so that their next datagram is led anew; how many they were. Raises OSError where the kernel
    doesn't tell."""
    with _Tracking() as tracking:
        stale = [original for flow, original in tracking.flows() if is_stale(flow)]
        return sum(tracking.forget(original) for original in stale)


def has_flows() -> bool:
    """Whether the kernel follows any connection of this network namespace. It knows that at once, while to look through the
    table of all takes milliseconds."""
    count = Path("/proc/sys/net/netfilter/nf_conntrack_count")
    return not count.exists() or count.read_text().strip() != "0"


def has_senders() -> bool:
    """Whether a program here has a UDP socket with which it may send to others."""
    tables = (Path("/proc/thread-self/net", name) for name in ("udp", "udp6"))
    rows = (line.split() for table in tables if table.exists() for line in table.read_text().splitlines()[1:])
    return any(not row[1].partition(":")[0].endswith(LOOPBACKS) for row in rows)


def is_local(address: str) -> bool:
    """Whether it is an address of this host."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True


class _Tracking(Netlink):
    """The kernel's connection tracking."""

    def __init__(self) -> None:
        super().__init__(_NETLINK_NETFILTER)

    def flows(self) -> Iterator[tuple[Flow, bytes]]:
        """Each UDP flow, and what the kernel knows it by."""
        for body in list(self._dump(_GET, _IPV4)):
            known = dict(read_attributes(body[4:]))
            if _ORIGINAL not in known or _REPLY not in known:
                continue
            there, back = dict(read_attributes(known[_ORIGINAL])), dict(read_attributes(known[_REPLY]))
            protocol = dict(read_attributes(there[_PROTOCOL]))
            if protocol[_PROTOCOL_NUMBER][0] != socket.IPPROTO_UDP:
                continue
            to, source = dict(read_attributes(there[_IP]))[_V4_DESTINATION], dict(read_attributes(back[_IP]))[_V4_SOURCE]
            port = int.from_bytes(protocol[_DESTINATION_PORT])
            yield Flow(socket.inet_ntoa(to), port, socket.inet_ntoa(source)), known[_ORIGINAL]

    def forget(self, original: bytes) -> bool:
        """False if it was over by itself."""
        try:
            self._request(message(_DELETE, _REQUEST | _ACKNOWLEDGED, _IPV4 + attribute(_ORIGINAL | _NESTED, original)))
        except FileNotFoundError:
            return False
        return True

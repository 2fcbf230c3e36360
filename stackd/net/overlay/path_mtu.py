"""Path MTU discovery between hosts.

The kernel knows the MTU of local interfaces and routes, and of hops that send ICMP errors. But some networks silently drop
large packets, so that small responses arrive and large ones don't. Each host is therefore pinged with several sizes and
fragmentation disabled, and the largest reply wins. If a host never replies, the kernel's value is used. The cluster's
`path_mtu` setting limits the result, for paths that drop both large packets and pings.
"""

from __future__ import annotations

import os
import select
import socket
import struct
import time
from collections.abc import Collection, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from ipaddress import ip_address

from stackd.net.constants import vxlan_port
from stackd.net.kernel.host_interfaces import DEFAULT_MTU

SIZES = (8900, 4000, 1500, 1492, 1480, 1472, 1460, 1450, 1440, 1420, 1400, 1380, 1360, 1340, 1320, 1300, 1280, 1200, 1100, 1000)
"""Common path MTUs to probe. The kernel's own value is probed as well."""

FIRST_WAIT_SECONDS = 0.05
"""Time to wait for a reply to the largest ping of a path MTU measurement before trying smaller ones."""

WAIT_SECONDS = 0.2

_DISCOVER, _V6_DISCOVER, _PROBE = 10, 23, 3
_IP_MTU, _IPV6_MTU = 14, 24
"""Socket options from linux/in.h and linux/in6.h."""

_REPLY_BYTES = 128

_MAX_PACKET_BYTES = 65535
"""Size of the largest IP packet. The kernel reports one byte more for a host's own IPv6 address."""


@dataclass(frozen=True, slots=True)
class _IcmpVersion:
    """ICMP echo parameters for one IP version. `header_bytes` is the IP header's size; raw sockets return `skipped` bytes of
    it.
    """

    family: int
    protocol: int
    request: int
    reply: int
    header_bytes: int
    skipped: int
    discover: tuple[int, int]
    mtu: tuple[int, int]


_V4 = _IcmpVersion(
    family=socket.AF_INET,
    protocol=socket.IPPROTO_ICMP,
    request=8,
    reply=0,
    header_bytes=20,
    skipped=20,
    discover=(socket.IPPROTO_IP, _DISCOVER),
    mtu=(socket.IPPROTO_IP, _IP_MTU),
)
_V6 = _IcmpVersion(
    family=socket.AF_INET6,
    protocol=socket.IPPROTO_ICMPV6,
    request=128,
    reply=129,
    header_bytes=40,
    skipped=0,
    discover=(socket.IPPROTO_IPV6, _V6_DISCOVER),
    mtu=(socket.IPPROTO_IPV6, _IPV6_MTU),
)


class PathMtuCache:
    """Cache of the path MTU to each host. A path is probed again when the kernel's value for it changes."""

    def __init__(self) -> None:
        self.limit = 0
        """The cluster's `path_mtu` setting, or 0."""
        self._known: dict[str, tuple[int, int]] = {}
        """The kernel's MTU and the probed MTU, by host."""

    def path_mtu(self, hosts: Collection[str]) -> int:
        """Return the largest packet size that reaches all of these hosts. Blocks briefly to probe unknown paths."""
        return min(self.path_mtus(hosts).values(), default=min(DEFAULT_MTU, self.limit or DEFAULT_MTU))

    def path_mtus(self, hosts: Collection[str]) -> dict[str, int]:
        """Return the largest packet size that reaches each of these hosts, and forget all others. Blocks like `path_mtu`."""
        kernel_mtus = {host: kernel_path_mtu(host) for host in hosts}
        changed = {host: size for host, size in kernel_mtus.items() if self._known.get(host, (0, 0))[0] != size}
        found = probe_path_mtus(changed) if changed else {}
        self._known = {host: (size, found.get(host) or self._known[host][1]) for host, size in kernel_mtus.items()}
        return {host: min(size, self.limit or size) for host, (_, size) in self._known.items()}


def kernel_path_mtu(host: str) -> int:
    """Return the kernel's path MTU to a host."""
    version = _version_of(host)
    with socket.socket(version.family, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((host, vxlan_port()))
            return min(probe.getsockopt(*version.mtu), _MAX_PACKET_BYTES)
        except OSError:
            return DEFAULT_MTU  # there is currently no route to the host


def probe_path_mtus(sizes: Mapping[str, int]) -> dict[str, int]:
    """Measure the path MTU to each host by pinging it with several packet sizes, up to its value in `sizes`. A host that never
    replies keeps that value, unless a router has told the kernel of a lower one meanwhile.
    """
    with ExitStack() as stack:
        echoes = {host: _EchoProbe(host, size) for host, size in sizes.items()}
        for echo in echoes.values():
            stack.callback(echo.close)
            echo.send([echo.max_size])
        _wait_for_replies(echoes.values(), FIRST_WAIT_SECONDS)
        silent = [echo for echo in echoes.values() if not echo.is_done]
        for echo in silent:
            echo.send([echo.max_size, *(size for size in SIZES if size < echo.max_size)])
        _wait_for_replies(silent, WAIT_SECONDS)
        return {host: echo.answered or min(echo.max_size, kernel_path_mtu(host)) for host, echo in echoes.items()}


class _EchoProbe:
    """ICMP echo probes to one host. `max_size` is the largest size to try, `answered` the largest that got a reply (0 for
    none).
    """

    def __init__(self, host: str, max_size: int) -> None:
        self.max_size = max_size
        self.answered = 0
        self._version = _version_of(host)
        self._id = int.from_bytes(os.urandom(2))
        self.socket: socket.socket | None = None
        with suppress(OSError):  # raw sockets require CAP_NET_RAW
            self.socket = socket.socket(self._version.family, socket.SOCK_RAW, self._version.protocol)
            try:
                self.socket.setblocking(False)
                self.socket.setsockopt(*self._version.discover, _PROBE)
                self.socket.connect((host, 0))
            except OSError:  # no route to the host
                self.close()

    def close(self) -> None:
        if self.socket is not None:
            self.socket.close()
        self.socket = None

    @property
    def is_done(self) -> bool:
        return self.answered == self.max_size or self.socket is None

    def send(self, sizes: Collection[int]) -> None:
        """Send one ICMP echo request of each packet size, to measure the path MTU. The sequence number carries the size, so
        that a reply shows which size got through.
        """
        for size in sizes:
            payload_bytes = size - self._version.header_bytes - 8
            head = struct.pack("!BBHHH", self._version.request, 0, 0, self._id, size)
            checked = struct.pack("!BBHHH", self._version.request, 0, _checksum(head), self._id, size)
            with suppress(OSError):
                if self.socket is not None:
                    self.socket.send(checked + bytes(payload_bytes))

    def receive(self) -> None:
        with suppress(OSError):
            while self.socket is not None:
                kind, _, _, id, size = struct.unpack_from("!BBHHH", self.socket.recv(_REPLY_BYTES), self._version.skipped)
                if (kind, id) == (self._version.reply, self._id):
                    self.answered = max(self.answered, size)


def _wait_for_replies(echoes: Collection[_EchoProbe], seconds: float) -> None:
    """Receive echo replies until all probes are done or `seconds` have passed."""
    deadline = time.monotonic() + seconds
    waiting = {echo.socket.fileno(): echo for echo in echoes if echo.socket is not None}
    poll = select.poll()
    for descriptor in waiting:
        poll.register(descriptor, select.POLLIN)
    is_over = False
    while waiting and not is_over:
        left = max(0.0, deadline - time.monotonic())
        is_over = not left  # poll once more, for replies that arrived while this thread was delayed
        for descriptor, _ in poll.poll(left * 1000):
            waiting[descriptor].receive()
            if waiting[descriptor].is_done:
                poll.unregister(descriptor)
                del waiting[descriptor]


def _checksum(head: bytes) -> int:
    """Return the RFC 1071 checksum of an ICMP header with an all-zero payload. The kernel computes the ICMPv6 checksum
    itself.
    """
    total: int = sum(struct.unpack("!4H", head))
    return ~((total & 0xFFFF) + (total >> 16)) & 0xFFFF


def _version_of(host: str) -> _IcmpVersion:
    return _V6 if ip_address(host).version == 6 else _V4

"""A netfilter queue (NFQUEUE): a rule hands packets to the daemon, and the kernel holds them until the daemon releases them.

While no daemon has the queue open, and when it is full, packets pass unseen. Formats: linux/netfilter/nfnetlink_queue.h.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from ipaddress import ip_address

from stackd.net.kernel import namespaces
from stackd.net.kernel.codec import HEADER_BYTES, REQUEST, raw_attribute, raw_message, split_attributes, split_messages
from stackd.net.kernel.netlink import NETLINK_NETFILTER, NetlinkSocket
from stackd.net.kernel.nft_messages import (
    CREATE,
    NEW_CHAIN,
    NEW_TABLE,
    NftMessage,
    expression,
    new_rule,
    number,
    text,
    transaction,
)

QUEUE = 0x5364
"""The number of the netfilter queue (NFQUEUE). Each network namespace has its own numbers."""

_PACKET, _CONFIG, _VERDICT_BATCH = 0x300, 0x302, 0x303
_HEAD = struct.pack("!BBH", socket.AF_UNSPEC, 0, QUEUE)
_CFG_COMMAND, _CFG_PARAMETERS, _CFG_MASK, _CFG_FLAGS = 1, 2, 4, 5
_PACKET_HEADER, _VERDICT_HEADER, _PAYLOAD = 1, 2, 10
_BIND, _COPY_PACKET, _ACCEPT, _BYPASS = 1, 2, 1, 1
_FAIL_OPEN_AND_GSO = 0x1 | 0x4
_SOL_NETLINK, _NETLINK_NO_ENOBUFS = 270, 5
_IP_HEADER_BYTES = 40

_PACKETS_PER_READ = 64
"""Maximum number of packets that are read before they are released, so that a flood can't keep the reader busy."""

_EXPRESSIONS = (
    expression("queue", *(raw_attribute(kind, struct.pack("!H", value)) for kind, value in ((1, QUEUE), (2, 1), (3, _BYPASS)))),
    expression("target", text(1, "NFQUEUE"), number(2, 3), raw_attribute(3, struct.pack("=HHHxx", QUEUE, 1, _BYPASS))),
)
"""The nftables `queue` expression, and the iptables target for kernels that lack it. nft commands can't express the latter."""


class PacketQueue(NetlinkSocket):
    """The netfilter queue (NFQUEUE) of the caller's network namespace. Raises OSError if the kernel has no queues, or if this
    one is in use.
    """

    def __init__(self) -> None:
        super().__init__(NETLINK_NETFILTER)
        settings = (
            raw_attribute(_CFG_COMMAND, struct.pack("!BxH", _BIND, 0)),
            raw_attribute(_CFG_PARAMETERS, struct.pack("!IB", _IP_HEADER_BYTES, _COPY_PACKET)),
            number(_CFG_MASK, _FAIL_OPEN_AND_GSO),
            number(_CFG_FLAGS, _FAIL_OPEN_AND_GSO),
        )
        try:
            self._socket.setsockopt(_SOL_NETLINK, _NETLINK_NO_ENOBUFS, 1)
            self._socket.send(raw_message(_CONFIG, REQUEST, _HEAD + b"".join(settings)))
            self._check_bound()
        except OSError:
            self.close()
            raise

    def fileno(self) -> int:
        """Return a descriptor that is readable while packets are waiting."""
        return self._socket.fileno()

    @contextmanager
    def waiting(self) -> Iterator[set[str]]:
        """Provide the destination addresses of the waiting packets, and release the packets after the block. Raises OSError."""
        packets = list(self._read())
        try:
            yield {_destination(packet[_PAYLOAD]) for packet in packets}
        finally:
            if packets:
                verdict = struct.pack("!I", _ACCEPT) + packets[-1][_PACKET_HEADER][:4]
                self._socket.send(raw_message(_VERDICT_BATCH, REQUEST, _HEAD + raw_attribute(_VERDICT_HEADER, verdict)))

    def _read(self) -> Iterator[dict[int, bytes]]:
        with suppress(BlockingIOError):
            for _ in range(_PACKETS_PER_READ):
                for kind, message in split_messages(self._socket.recv(4096, socket.MSG_DONTWAIT)):
                    if kind == _PACKET:
                        yield split_attributes(message, HEADER_BYTES + len(_HEAD))

    def _check_bound(self) -> None:
        """Raise OSError if the kernel has answered the request to bind the netfilter queue with an error. The next message is
        only peeked at, because it may be a packet: the rule of an earlier daemon may still be there.
        """
        with suppress(BlockingIOError):
            kind, _ = next(split_messages(self._socket.recv(4096, socket.MSG_DONTWAIT | socket.MSG_PEEK)))
            if kind != _PACKET:
                raise OSError(errno.EBUSY, f"cannot bind netfilter queue {QUEUE}")


@cache
def queue_expression() -> bytes:
    """Return the nftables expression that sends a packet to the netfilter queue on this kernel, or b"" if the kernel has
    none.
    """
    table = NftMessage(NEW_TABLE, CREATE, text(1, "probe"))
    chain = NftMessage(NEW_CHAIN, CREATE, text(1, "probe") + text(3, "probe"))
    with suppress(OSError), namespaces.anonymous() as descriptor:
        for candidate in _EXPRESSIONS:
            with suppress(OSError), namespaces.inside(f"/proc/self/fd/{descriptor}", _netfilter_socket) as netlink:
                netlink.send_batch(transaction((table, chain, new_rule("probe", "probe", candidate))))
                return candidate
    return b""


def _netfilter_socket() -> NetlinkSocket:
    return NetlinkSocket(NETLINK_NETFILTER)


def _destination(packet: bytes) -> str:
    """Return the destination address of an IPv4 or IPv6 packet."""
    return str(ip_address(packet[16:20] if packet[0] >> 4 == 4 else packet[24:40]))

"""Upkeep of the conntrack table: deletes stale entries, and keeps the entries of half-closed TCP connections.

conntrack sends all datagrams of a flow to the destination of its first one, for as long as the client keeps sending. So entries
must be deleted when an endpoint goes away, or appears on a port that had none. The same holds for the retransmissions of a SYN
that nobody answers. The table can be large, so its dump is parsed here (linux/netfilter/nfnetlink_conntrack.h,
design/networks).
"""

from __future__ import annotations

import logging
import socket
import sys
from collections.abc import Callable, Collection, Container, Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv6Address
from pathlib import Path
from typing import NamedTuple

from stackd.net.kernel.codec import (
    ACK,
    DUMP,
    HEADER_BYTES,
    NESTED,
    REQUEST,
    raw_attribute,
    raw_message,
    split_attributes,
)
from stackd.net.kernel.netlink import NETLINK_NETFILTER, NetlinkSocket

log = logging.getLogger(__name__)

_CT_GET, _CT_DELETE, _CT_GET_STATS = 0x101, 0x102, 0x105
_CTA_STATS_GLOBAL_ENTRIES = 1
_CTA_TUPLE_ORIG, _CTA_TUPLE_REPLY, _CTA_STATUS, _CTA_FILTER, _CTA_STATUS_MASK = 1, 2, 3, 25, 26
_CTA_FILTER_ORIG_FLAGS = 1
_CTA_FILTER_F_CTA_PROTO_NUM = 8
_CTA_TUPLE_IP, _CTA_TUPLE_PROTO = 1, 2
_CTA_IP_V4_SRC, _CTA_IP_V4_DST, _CTA_IP_V6_SRC, _CTA_IP_V6_DST = 1, 2, 3, 4
_CTA_PROTO_NUM, _CTA_PROTO_DST_PORT = 1, 3
_IPS_SEEN_REPLY = 2
_ALL_FAMILIES = bytes(4)

_ONLY_UNANSWERED = raw_attribute(_CTA_STATUS, bytes(4)) + raw_attribute(_CTA_STATUS_MASK, _IPS_SEEN_REPLY.to_bytes(4))
"""Keeps a busy host's connections out of a dump. Kernels before 5.15 ignore it."""

_UDP = raw_attribute(_CTA_TUPLE_PROTO | NESTED, raw_attribute(_CTA_PROTO_NUM, bytes([socket.IPPROTO_UDP])))
_BY_PROTOCOL = raw_attribute(_CTA_FILTER_ORIG_FLAGS, _CTA_FILTER_F_CTA_PROTO_NUM.to_bytes(4, sys.byteorder))
_ONLY_UDP = raw_attribute(_CTA_TUPLE_ORIG | NESTED, _UDP) + raw_attribute(_CTA_FILTER | NESTED, _BY_PROTOCOL)
"""Does the same for a dump of UDP entries, of one address family. Kernels before 5.8 ignore it."""

_IP_FAMILIES = (socket.AF_INET, socket.AF_INET6)

_FEW_ENTRIES = 300
"""Number of entries that take about as long to parse as the kernel needs for one more scan of its hash table."""

HALF_CLOSED_SECONDS = 3600

_CLOSE_WAIT_TIMEOUT = Path("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait")
_DEFAULT_CLOSE_WAIT_SECONDS = 60

LOOPBACKS = ("7F", "00000000000000000000000001000000")
"""Suffixes of loopback addresses in the tables of /proc/net: 127.0.0.0/8 (also IPv4-mapped), and ::1."""


class Flow(NamedTuple):
    """A conntrack entry: the address and port that the client sends to, and the address that replies after NAT.

    `reply_destination` is the address that replies are sent to: the client's own, unless it is masqueraded.
    """

    address: str
    port: int
    reply_source: str
    reply_destination: str = ""

    @property
    def ends_at_host(self) -> bool:
        """Return True if the flow is delivered to this host itself, because no NAT rule matched its first datagram."""
        return self.reply_source == self.address and is_local(self.address)


def keep_half_closed_connections() -> None:
    """Make conntrack in the caller's network namespace remember half-closed TCP connections for an hour.

    By default it forgets them, and with them their NAT, after a minute of silence. A slower response to a client that has
    closed its sending side would be lost. A timeout that an administrator has set is left alone, and so is a read-only one.
    """
    with suppress(OSError):
        if int(_CLOSE_WAIT_TIMEOUT.read_text()) == _DEFAULT_CLOSE_WAIT_SECONDS:
            _CLOSE_WAIT_TIMEOUT.write_text(str(HALF_CLOSED_SECONDS))


FlowTest = Callable[[Flow], bool]


class _Search(NamedTuple):
    """The entries of a protocol that pass a test. `query` asks the kernel to leave out most others."""

    query: bytes
    protocol: int
    test: FlowTest


def delete_flows(
    is_stale: FlowTest | None = None, *, is_stuck: FlowTest | None = None, udp_families: Collection[int] = _IP_FAMILIES
) -> int:
    """Delete the UDP entries that `is_stale` selects, and the unanswered TCP entries that `is_stuck` selects, so that their
    next packet passes the NAT rules again. `is_stale` must select only entries of `udp_families`.

    Return the number of deleted entries. Raises OSError if conntrack isn't available over netlink."""
    searches: list[_Search] = []
    if is_stale is not None:
        searches += [_Search(bytes([family, 0, 0, 0]) + _ONLY_UDP, socket.IPPROTO_UDP, is_stale) for family in udp_families]
    if is_stuck is not None:
        searches.append(_Search(_ALL_FAMILIES + _ONLY_UNANSWERED, socket.IPPROTO_TCP, is_stuck))
    deleted = 0
    with NetlinkSocket(NETLINK_NETFILTER) as netlink:
        for message in _find(netlink, searches):
            with suppress(FileNotFoundError):  # the entry has expired since the dump
                netlink.send_batch(_delete_request(message))
                deleted += 1
    return deleted


def forget_flows(is_stale: FlowTest | None = None, *, is_stuck: FlowTest | None = None) -> None:
    """Delete entries like `delete_flows`. A failure is only logged, since idle entries expire by themselves."""
    try:
        delete_flows(is_stale, is_stuck=is_stuck)
    except OSError as error:
        log.info("failed to delete stale conntrack entries, clients may keep sending to a stopped task: error=%s", error)


def has_flows(netfilter: NetlinkSocket) -> bool:
    """Return True if the network namespace of a netfilter socket may have conntrack entries. Reads a counter; a dump would
    take milliseconds.
    """
    return _count_entries(netfilter) != 0


def has_udp_senders() -> bool:
    """Return True if this network namespace has a UDP socket that isn't bound to a loopback address."""
    tables = (Path("/proc/thread-self/net", name) for name in ("udp", "udp6"))
    rows = (line.split() for table in tables if table.exists() for line in table.read_text().splitlines()[1:])
    return any(not row[1].partition(":")[0].endswith(LOOPBACKS) for row in rows)


def is_local(address: str) -> bool:
    """Return True if `address` is an IPv4 address of this host."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True


def _count_entries(netfilter: NetlinkSocket) -> int | None:
    """Return the number of entries in the socket's network namespace, or None if the kernel doesn't tell."""
    kind, message = netfilter.ask(raw_message(_CT_GET_STATS, REQUEST, _ALL_FAMILIES))
    if kind != _CT_GET_STATS:
        return None
    return int.from_bytes(split_attributes(message, HEADER_BYTES + 4)[_CTA_STATS_GLOBAL_ENTRIES])


def _find(netfilter: NetlinkSocket, searches: Sequence[_Search]) -> list[bytes]:
    """Return the entries that the searches select.

    Each dump scans the hash table of the whole host, and delays the packets on its core. So a few entries are read in one.
    """
    if len(searches) > 1 and _has_few_entries(netfilter):
        tests = {search.protocol: search.test for search in searches}
        return list(_select(netfilter, _ALL_FAMILIES, tests))
    return [entry for search in searches for entry in _select(netfilter, search.query, {search.protocol: search.test})]


def _has_few_entries(netfilter: NetlinkSocket) -> bool:
    count = _count_entries(netfilter)
    return count is not None and count <= _FEW_ENTRIES


def _select(netfilter: NetlinkSocket, query: bytes, tests: Mapping[int, FlowTest]) -> Iterator[bytes]:
    """Yield the entries of a dump that pass the test for their protocol."""
    for message in netfilter.dump(raw_message(_CT_GET, DUMP, query)):
        parsed = _parse_flow(message, tests)
        if parsed is None:
            continue
        protocol, flow = parsed
        if tests[protocol](flow):
            yield message


def _parse_flow(message: bytes, protocols: Container[int]) -> tuple[int, Flow] | None:
    """Return an entry's protocol and flow, or None for another protocol or an answered TCP connection."""
    entry = split_attributes(message, HEADER_BYTES + 4)
    if _CTA_TUPLE_ORIG not in entry or _CTA_TUPLE_REPLY not in entry:
        return None
    original = split_attributes(entry[_CTA_TUPLE_ORIG])
    transport = split_attributes(original[_CTA_TUPLE_PROTO])
    protocol = transport[_CTA_PROTO_NUM][0]
    if protocol not in protocols:
        return None
    if protocol == socket.IPPROTO_TCP and int.from_bytes(entry[_CTA_STATUS]) & _IPS_SEEN_REPLY:
        return None
    _, destination = _parse_addresses(original[_CTA_TUPLE_IP])
    reply = _parse_addresses(split_attributes(entry[_CTA_TUPLE_REPLY])[_CTA_TUPLE_IP])
    return protocol, Flow(destination, int.from_bytes(transport[_CTA_PROTO_DST_PORT]), *reply)


def _parse_addresses(attribute: bytes) -> tuple[str, str]:
    """Return the source and the destination of one direction of an entry."""
    packed = split_attributes(attribute)
    if _CTA_IP_V4_SRC in packed:
        return socket.inet_ntoa(packed[_CTA_IP_V4_SRC]), socket.inet_ntoa(packed[_CTA_IP_V4_DST])
    return str(IPv6Address(packed[_CTA_IP_V6_SRC])), str(IPv6Address(packed[_CTA_IP_V6_DST]))


def _delete_request(message: bytes) -> bytes:
    """Return the netlink request that deletes the conntrack entry that `message`, from a table dump, describes.

    The entry's original-direction tuple is copied unparsed. It may include a conntrack zone, which pyroute2 can't encode.
    """
    original = split_attributes(message, HEADER_BYTES + 4)[_CTA_TUPLE_ORIG]
    return raw_message(
        _CT_DELETE, ACK, message[HEADER_BYTES : HEADER_BYTES + 4] + raw_attribute(_CTA_TUPLE_ORIG | NESTED, original)
    )

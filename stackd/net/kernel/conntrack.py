"""Deletion of stale UDP entries from the conntrack table.

conntrack sends all datagrams of a flow to the destination of its first one, for as long as the client keeps sending. So entries
must be deleted when an endpoint goes away, or appears on a port that had none. TCP needs no such cleanup, because connections
end. The table can be large, so its dump is parsed here (linux/netfilter/nfnetlink_conntrack.h, docs/design/020-netlink.md).
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from stackd.net.kernel.codec import ACK, DUMP, HEADER_BYTES, NESTED, encode, raw_attribute, raw_message, split_attributes
from stackd.net.kernel.netlink import NETLINK_NETFILTER, NetlinkSocket

_CT_DELETE = 0x102
_CTA_TUPLE_ORIG, _CTA_TUPLE_REPLY = 1, 2
_CTA_TUPLE_IP, _CTA_TUPLE_PROTO = 1, 2
_CTA_IP_V4_SRC, _CTA_IP_V4_DST = 1, 2
_CTA_PROTO_NUM, _CTA_PROTO_DST_PORT = 1, 3
_IPV4 = {"nfgen_family": socket.AF_INET}

LOOPBACKS = ("7F", "00000000000000000000000001000000")
"""Suffixes of loopback addresses in the tables of /proc/net: 127.0.0.0/8 (also IPv4-mapped), and ::1."""


class UdpFlow(NamedTuple):
    """A UDP conntrack entry: the address and port that the client sends to, and the address that replies after NAT."""

    address: str
    port: int
    reply_source: str


def delete_flows(is_stale: Callable[[UdpFlow], bool]) -> int:
    """Delete the UDP entries that `is_stale` selects, so that their next datagram passes the NAT rules again.

    Return the number of deleted entries. Raises OSError if conntrack isn't available over netlink."""
    deleted = 0
    with NetlinkSocket(NETLINK_NETFILTER) as netlink:
        for message in netlink.dump(encode("IPCTNL_MSG_CT_GET", DUMP, _IPV4)):
            if (flow := _parse_udp_flow(message)) and is_stale(flow):
                with suppress(FileNotFoundError):  # the entry has expired since the dump
                    netlink.send_batch(_delete_request(message))
                    deleted += 1
    return deleted


def has_flows() -> bool:
    """Return True if this network namespace may have conntrack entries. Reads a counter; a dump would take milliseconds."""
    count = Path("/proc/sys/net/netfilter/nf_conntrack_count")
    return not count.exists() or count.read_text().strip() != "0"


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


def _parse_udp_flow(message: bytes) -> UdpFlow | None:
    """Return the flow of a conntrack entry, or None if the entry isn't for UDP."""
    entry = split_attributes(message, HEADER_BYTES + 4)
    if _CTA_TUPLE_ORIG not in entry or _CTA_TUPLE_REPLY not in entry:
        return None
    original = split_attributes(entry[_CTA_TUPLE_ORIG])
    protocol = split_attributes(original[_CTA_TUPLE_PROTO])
    if protocol[_CTA_PROTO_NUM][0] != socket.IPPROTO_UDP:
        return None
    destination = split_attributes(original[_CTA_TUPLE_IP])[_CTA_IP_V4_DST]
    source = split_attributes(split_attributes(entry[_CTA_TUPLE_REPLY])[_CTA_TUPLE_IP])[_CTA_IP_V4_SRC]
    return UdpFlow(socket.inet_ntoa(destination), int.from_bytes(protocol[_CTA_PROTO_DST_PORT]), socket.inet_ntoa(source))


def _delete_request(message: bytes) -> bytes:
    """Return the netlink request that deletes the conntrack entry that `message`, from a table dump, describes.

    The entry's original-direction tuple is copied unparsed. It may include a conntrack zone, which pyroute2 can't encode.
    """
    original = split_attributes(message, HEADER_BYTES + 4)[_CTA_TUPLE_ORIG]
    return raw_message(
        _CT_DELETE, ACK, message[HEADER_BYTES : HEADER_BYTES + 4] + raw_attribute(_CTA_TUPLE_ORIG | NESTED, original)
    )

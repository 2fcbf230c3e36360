"""Upkeep of the conntrack table: deletes stale UDP entries, and keeps the entries of half-closed TCP connections.

conntrack sends all datagrams of a flow to the destination of its first one, for as long as the client keeps sending. So entries
must be deleted when an endpoint goes away, or appears on a port that had none. TCP needs no such cleanup, because connections
end. The table can be large, so its dump is parsed here (linux/netfilter/nfnetlink_conntrack.h, docs/design/020-netlink.md).
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from stackd.net.kernel.codec import (
    ACK,
    DUMP,
    HEADER_BYTES,
    NESTED,
    REQUEST,
    encode,
    raw_attribute,
    raw_message,
    split_attributes,
)
from stackd.net.kernel.netlink import NETLINK_NETFILTER, NetlinkSocket

log = logging.getLogger(__name__)

_CT_DELETE, _CT_GET_STATS = 0x102, 0x105
_CTA_STATS_GLOBAL_ENTRIES = 1
_CTA_TUPLE_ORIG, _CTA_TUPLE_REPLY = 1, 2
_CTA_TUPLE_IP, _CTA_TUPLE_PROTO = 1, 2
_CTA_IP_V4_SRC, _CTA_IP_V4_DST = 1, 2
_CTA_PROTO_NUM, _CTA_PROTO_DST_PORT = 1, 3
_IPV4 = {"nfgen_family": socket.AF_INET}

HALF_CLOSED_SECONDS = 3600

_CLOSE_WAIT_TIMEOUT = Path("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait")
_DEFAULT_CLOSE_WAIT_SECONDS = 60

LOOPBACKS = ("7F", "00000000000000000000000001000000")
"""Suffixes of loopback addresses in the tables of /proc/net: 127.0.0.0/8 (also IPv4-mapped), and ::1."""


class UdpFlow(NamedTuple):
    """A UDP conntrack entry: the address and port that the client sends to, and the address that replies after NAT.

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


def forget_flows(is_stale: Callable[[UdpFlow], bool]) -> None:
    """Delete the UDP entries that `is_stale` selects. A failure is only logged, since idle entries expire by themselves."""
    try:
        delete_flows(is_stale)
    except OSError as error:
        log.info("failed to delete stale conntrack entries, UDP clients may keep sending to a stopped task: error=%s", error)


def has_flows(netfilter: NetlinkSocket) -> bool:
    """Return True if the network namespace of a netfilter socket may have conntrack entries. Reads a counter; a dump would
    take milliseconds.
    """
    kind, message = netfilter.ask(raw_message(_CT_GET_STATS, REQUEST, bytes(4)))
    return kind != _CT_GET_STATS or any(split_attributes(message, HEADER_BYTES + 4)[_CTA_STATS_GLOBAL_ENTRIES])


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
    reply = split_attributes(split_attributes(entry[_CTA_TUPLE_REPLY])[_CTA_TUPLE_IP])
    addresses = (socket.inet_ntoa(reply[kind]) for kind in (_CTA_IP_V4_SRC, _CTA_IP_V4_DST))
    return UdpFlow(socket.inet_ntoa(destination), int.from_bytes(protocol[_CTA_PROTO_DST_PORT]), *addresses)


def _delete_request(message: bytes) -> bytes:
    """Return the netlink request that deletes the conntrack entry that `message`, from a table dump, describes.

    The entry's original-direction tuple is copied unparsed. It may include a conntrack zone, which pyroute2 can't encode.
    """
    original = split_attributes(message, HEADER_BYTES + 4)[_CTA_TUPLE_ORIG]
    return raw_message(
        _CT_DELETE, ACK, message[HEADER_BYTES : HEADER_BYTES + 4] + raw_attribute(_CTA_TUPLE_ORIG | NESTED, original)
    )

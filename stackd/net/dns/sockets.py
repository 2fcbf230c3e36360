"""The UDP and TCP sockets for a task's DNS queries. They are in the task's network namespace, and the agent serves them.

Tasks query 127.0.0.11, as in Docker. The sockets use ephemeral ports and a DNAT rule redirects port 53 to them, so a task can
itself listen on port 53 of all addresses. They are bound to the loopback device, so only the task can reach them, whatever the
namespace's sysctls.
"""

from __future__ import annotations

import fcntl
import os
import socket
from dataclasses import dataclass

from stackd.net.kernel.namespaces import inside
from stackd.net.kernel.nftables import NftFailed, open_nft

ADDRESS = "127.0.0.11"
PORT = 53

TABLE = "ip stackd-names"

BYPASS_MARK = 0x5364
"""Firewall mark for DNS queries that stackd forwards from inside a task's namespace. They skip the rule that redirects
127.0.0.11:53 to stackd, so they can reach Docker Engine's resolver at the same address.
"""

_BACKLOG = 64
_SIOCGSKNS = 0x894C
"""The SIOCGSKNS ioctl, from linux/sockios.h."""


@dataclass(frozen=True, slots=True)
class DnsSockets:
    """The UDP and TCP sockets on which a task's DNS queries arrive."""

    datagrams: socket.socket
    stream: socket.socket

    def close(self) -> None:
        self.datagrams.close()
        self.stream.close()


def open_sockets(namespace: str) -> DnsSockets:
    """Open the UDP and TCP sockets for a task's DNS queries in its network namespace, and redirect 127.0.0.11:53 to them,
    replacing any earlier redirect. The loopback interface must be up.

    Blocks for a few milliseconds. Raises OSError or NftFailed.
    """
    return inside(namespace, _open)


def socket_in_same_namespace(other: socket.socket, family: int, kind: int) -> socket.socket:
    """Open a socket for forwarding DNS queries, in the same network namespace as `other`. Its firewall mark keeps the queries
    from being redirected back to stackd's own DNS server.
    """
    namespace = fcntl.ioctl(other, _SIOCGSKNS)
    try:
        made = inside(f"/proc/self/fd/{namespace}", lambda: socket.socket(family, kind))
    finally:
        os.close(namespace)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, BYPASS_MARK)
    return made


def _open() -> DnsSockets:
    sockets = DnsSockets(socket.socket(socket.AF_INET, socket.SOCK_DGRAM), socket.socket(socket.AF_INET, socket.SOCK_STREAM))
    try:
        for each in (sockets.datagrams, sockets.stream):
            each.setblocking(False)
            each.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
            each.bind((ADDRESS, 0))
        sockets.stream.listen(_BACKLOG)
        _load_rules(redirect_rules(sockets.datagrams.getsockname()[1], sockets.stream.getsockname()[1]))
    except BaseException:
        sockets.close()
        raise
    return sockets


def _load_rules(ruleset: str) -> None:
    nft = open_nft()
    if nft is None:
        raise NftFailed("neither libnftables nor the nft command is installed")
    try:
        nft.run(ruleset)
    finally:
        nft.close()


def redirect_rules(datagrams: int, stream: int) -> str:
    """Return the nftables rules that redirect a task's queries for 127.0.0.11:53 to the UDP port `datagrams` and the TCP port
    `stream`. They replace earlier rules and take precedence over Docker Engine's.

    The table is flushed, because deleting it takes ten times as long even if it doesn't exist.
    """
    return f"""\
add table {TABLE}
flush table {TABLE}
table {TABLE} {{
    chain output {{
        type nat hook output priority -101
        meta mark {BYPASS_MARK:#x} return
        ip daddr {ADDRESS} udp dport {PORT} dnat to {ADDRESS}:{datagrams}
        ip daddr {ADDRESS} tcp dport {PORT} dnat to {ADDRESS}:{stream}
    }}
}}
"""

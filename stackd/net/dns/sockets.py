"""The two sockets at which a task's questions arrive: on the loopback of its own network namespace, used by the agent.

Tasks ask 127.0.0.11, as in Docker. The sockets have ports that the kernel chose, and a rule in the namespace leads port 53
there: so a task may listen on port 53 of all its addresses itself. They belong to the loopback interface, where nothing from
outside arrives, whatever the namespace's settings are: nobody but the task can ask.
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

PASSING = 0x5364
"""The mark of questions that are for whoever else answers at ADDRESS: a Docker engine does so on networks of its own."""

_WAITING = 64
_GET_NAMESPACE = 0x894C
"""SIOCGSKNS of linux/sockios.h."""


@dataclass(frozen=True, slots=True)
class Sockets:
    """Where questions arrive, over UDP and over TCP."""

    datagrams: socket.socket
    stream: socket.socket

    def close(self) -> None:
        self.datagrams.close()
        self.stream.close()


def open_sockets(namespace: str) -> Sockets:
    """New sockets in the namespace, which has to have its loopback; they take the place of older ones. Blocks for some
    milliseconds. Raises OSError and NftFailed."""
    return inside(namespace, _open)


def socket_beside(other: socket.socket, family: int, kind: int) -> socket.socket:
    """A socket in the network namespace of another one. What it asks doesn't come back to us."""
    namespace = fcntl.ioctl(other, _GET_NAMESPACE)
    try:
        made = inside(f"/proc/self/fd/{namespace}", lambda: socket.socket(family, kind))
    finally:
        os.close(namespace)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, PASSING)
    return made


def _open() -> Sockets:
    sockets = Sockets(socket.socket(socket.AF_INET, socket.SOCK_DGRAM), socket.socket(socket.AF_INET, socket.SOCK_STREAM))
    try:
        for each in (sockets.datagrams, sockets.stream):
            each.setblocking(False)
            each.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
            each.bind((ADDRESS, 0))
        sockets.stream.listen(_WAITING)
        _lead(rules(sockets.datagrams.getsockname()[1], sockets.stream.getsockname()[1]))
    except BaseException:
        sockets.close()
        raise
    return sockets


def _lead(ruleset: str) -> None:
    nft = open_nft()
    if nft is None:
        raise NftFailed("neither libnftables nor the nft command is installed")
    try:
        nft.run(ruleset)
    finally:
        nft.close()


def rules(datagrams: int, stream: int) -> str:
    """The rules that lead questions to these ports, in place of earlier ones, and ahead of those of a Docker engine. To delete
    the table first would take ten times as long, also if there is none."""
    return f"""\
add table {TABLE}
flush table {TABLE}
table {TABLE} {{
    chain output {{
        type nat hook output priority -101
        meta mark {PASSING:#x} return
        ip daddr {ADDRESS} udp dport {PORT} dnat to {ADDRESS}:{datagrams}
        ip daddr {ADDRESS} tcp dport {PORT} dnat to {ADDRESS}:{stream}
    }}
}}
"""

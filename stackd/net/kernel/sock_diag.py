"""Listening TCP sockets of a network namespace, from sock_diag(7).

/proc/net/tcp has the same information, but reading it scans all connections of the host, which takes milliseconds.
"""

from __future__ import annotations

import socket

from stackd.net.kernel import namespaces
from stackd.net.kernel.codec import DUMP, decode, encode
from stackd.net.kernel.netlink import NetlinkSocket

_NETLINK_SOCK_DIAG = 4
_TCP_LISTEN = 10


def open_ports(namespace: str) -> set[int]:
    """Return the TCP ports that listen on a non-loopback address in the network namespace at the path `namespace`.

    Raises OSError if the kernel lacks sock_diag, or if the namespace can't be entered."""
    query = {"sdiag_protocol": socket.IPPROTO_TCP, "idiag_states": 1 << _TCP_LISTEN}
    with namespaces.inside(namespace, lambda: NetlinkSocket(_NETLINK_SOCK_DIAG)) as netlink:
        listeners = [
            decode("INET_DIAG_RESPONSE", message)
            for family in (socket.AF_INET, socket.AF_INET6)
            for message in netlink.dump(encode("INET_DIAG_REQUEST", DUMP, {"sdiag_family": family, **query}))
        ]
    return {listener["idiag_sport"] for listener in listeners if not _is_loopback(listener["idiag_src"])}


def _is_loopback(address: str) -> bool:
    return address == "::1" or address.startswith(("127.", "::ffff:127."))

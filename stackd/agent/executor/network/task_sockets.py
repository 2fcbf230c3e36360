"""Lists the TCP sockets on which a task listens, so that the manager can warn about ports that nothing serves."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path

from stackd.engine.state.status import ListeningSocket
from stackd.net.kernel import sock_diag

MAX_SOCKETS = 32
"""Maximum number of sockets in a task's status. Those of a task with more are unknown, because a part would mislead."""

_RESOLVER = IPv4Address("127.0.0.11")
"""The address of the DNS server that Docker or stackd opens in each task's network namespace."""

_LISTEN_STATE = "0A"


def own_sockets(pid: int) -> tuple[ListeningSocket, ...] | None:
    """Return the listening sockets of a task that has its own network namespace, or None if they can't be read."""
    if (listening := _read(pid)) is None:
        return None
    found = sorted({(port, str(address)) for address, port in listening if address != _RESOLVER})
    return tuple(ListeningSocket(port=port, address=address) for port, address in found) if len(found) <= MAX_SOCKETS else None


def host_sockets(targets: Mapping[int, int]) -> tuple[ListeningSocket, ...] | None:
    """Return the served ports of a task in the host's network, or None if unknown. `targets` maps each port of its spec to the
    host port that it must bind. The host's other sockets aren't the task's, and are not disclosed.
    """
    if not 0 < len(targets) <= MAX_SOCKETS:
        return None
    try:
        listening = sock_diag.listening_ports()
    except OSError:
        return None
    return tuple(ListeningSocket(port=target) for target, bound in sorted(targets.items()) if bound in listening)


def _read(pid: int) -> list[tuple[IPv4Address | IPv6Address, int]] | None:
    with suppress(OSError):  # entering the namespace needs root
        return sock_diag.listening_sockets(f"/proc/{pid}/ns/net")
    try:
        tables = [Path(f"/proc/{pid}/net/tcp").read_text()]
    except OSError:
        return None
    with suppress(OSError):  # IPv6 may be disabled
        tables.append(Path(f"/proc/{pid}/net/tcp6").read_text())
    rows = (line.split() for table in tables for line in table.splitlines()[1:])
    return [_parse_endpoint(row[1]) for row in rows if row[3] == _LISTEN_STATE]


def _parse_endpoint(text: str) -> tuple[IPv4Address | IPv6Address, int]:
    """Parse an address and port of /proc/net/tcp, where an address consists of 32-bit words in the host's byte order."""
    address, _, port = text.partition(":")
    packed = b"".join(struct.pack("=I", word) for (word,) in struct.iter_unpack("!I", bytes.fromhex(address)))
    return sock_diag.unpack_address(packed), int(port, 16)

"""Passes a task's DNS sockets between the daemon and the helper process that answers queries while the daemon is down. The
protocol is in `monitor.dns_sockets`.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence

from stackd.agent.executor.monitor.dns_sockets import receive_with_sockets, send_with_sockets
from stackd.agent.executor.task_dir import TaskDirectory
from stackd.net.control_socket import control_address

_TIMEOUT_SECONDS = 5.0
_RESPONSE_BYTES = 1024


def hand_over_sockets(directory: TaskDirectory, sockets: Sequence[socket.socket], resolvers: Sequence[str]) -> socket.socket:
    """Give copies of a task's DNS `sockets` to the helper process that answers queries while the daemon is down, and return the
    connection to it. Blocks briefly. Raises OSError.

    The helper starts answering only after that connection is closed.
    """
    connection, _ = _request(directory, " ".join(("lend", *resolvers)), sockets)
    return connection


def fetch_sockets(directory: TaskDirectory) -> tuple[socket.socket, list[socket.socket]]:
    """Fetch a task's DNS sockets from the helper process that kept them open during a daemon restart. Return the connection to
    the helper, and the sockets. Raises OSError if there are none.
    """
    return _request(directory, "borrow", ())


def _request(
    directory: TaskDirectory, request: str, sockets: Sequence[socket.socket]
) -> tuple[socket.socket, list[socket.socket]]:
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        connection.settimeout(_TIMEOUT_SECONDS)
        with control_address(directory.path) as address:
            connection.connect(address)
        send_with_sockets(connection, request.encode() + b"\n", sockets)
        response, held = receive_with_sockets(connection, _RESPONSE_BYTES)
        if response != b"held\n":
            raise ConnectionError(f"the task's monitor process did not accept the DNS sockets: {response!r}")
    except BaseException:
        connection.close()
        raise
    return connection, held

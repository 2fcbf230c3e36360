"""UDP forwarding for one port. Each client gets its own socket to the task, so that replies can be routed back.

Idle clients expire, as in conntrack. At the descriptor limit, the least recently active client is evicted.
"""

from __future__ import annotations

import select
import socket
import time
from functools import partial

TYPE_CHECKING = False
if TYPE_CHECKING:
    from stackd.net.relay.loop import EpollLoop
    from stackd.net.relay.targets import RoundRobinTargets

    Client = tuple[tuple[str, int], tuple[tuple[int, int, bytes], ...]]
    """A UDP client: its address, and the local address that it sent to."""

IDLE_TIMEOUT_SECONDS = 120.0

_DATAGRAM_BYTES = 65535
_MAX_READS = 64
_IP_PKTINFO = 8
"""The IP_PKTINFO option of ip(7), which Python doesn't define."""


class UdpForwarder:
    """Userspace proxy for one published UDP port: forwards datagrams between the clients of the socket `listener` and the tasks
    behind the port. A client stays with the same task as long as that task exists.
    """

    def __init__(self, loop: EpollLoop, listener: socket.socket, targets: RoundRobinTargets) -> None:
        self._loop = loop
        self._listener = listener
        self._targets = targets
        self._clients: dict[Client, tuple[socket.socket, float]] = {}  # least recently active first
        if listener.family == socket.AF_INET:
            listener.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
        else:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        loop.watch(listener.fileno(), select.EPOLLIN, self._from_clients)

    def expire(self, now: float) -> None:
        """Forget the UDP clients that have been idle for IDLE_TIMEOUT_SECONDS, and close the sockets that forwarded their
        datagrams.
        """
        while self._clients:
            client, (_, used) = next(iter(self._clients.items()))
            if now - used < IDLE_TIMEOUT_SECONDS:
                return
            self._remove_client(client)

    def drop_stale_clients(self) -> None:
        """Forget the UDP clients whose datagrams were forwarded to a task that is gone, so that their next datagram goes to
        another task.
        """
        for client, (task, _) in list(self._clients.items()):
            if task.getpeername() not in self._targets:
                self._remove_client(client)

    def close(self) -> None:
        """Remove all clients and close the listening socket."""
        for client in list(self._clients):
            self._remove_client(client)
        self._loop.unwatch(self._listener.fileno())
        self._listener.close()

    def _from_clients(self, events: int) -> None:
        for _ in range(_MAX_READS):
            try:
                data, ancillary, _, address = self._listener.recvmsg(_DATAGRAM_BYTES, 64)
            except OSError:
                return  # no more datagrams, or an ICMP error for an earlier reply
            self._forward(data, (address, tuple(_reply_pktinfo(*one) for one in ancillary)))

    def _forward(self, data: bytes, client: Client) -> None:
        known = self._clients.pop(client, None)
        task = known[0] if known else self._connect(client)
        if task is None:
            return  # the port has no target
        self._clients[client] = (task, time.monotonic())
        try:
            task.send(data)
        except OSError:
            pass  # the task isn't listening or is slow; UDP may drop datagrams

    def _connect(self, client: Client) -> socket.socket | None:
        target = self._targets.choose()
        if target is None:
            return None
        if self._loop.files_left < 1 and self._clients:
            self._remove_client(next(iter(self._clients)))
        task = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._loop.files_left -= 1
        task.setblocking(False)
        task.connect(target)
        self._loop.watch(task.fileno(), select.EPOLLIN, partial(self._from_task, task, client))
        return task

    def _from_task(self, task: socket.socket, client: Client, events: int) -> None:
        address, ancillary = client
        for _ in range(_MAX_READS):
            try:
                data = task.recv(_DATAGRAM_BYTES)
            except BlockingIOError:
                break
            except OSError:
                continue  # an ICMP error: the task isn't listening
            try:
                self._listener.sendmsg([data], ancillary, 0, address)
            except OSError:
                pass
        if self._clients.pop(client, None):
            self._clients[client] = (task, time.monotonic())

    def _remove_client(self, client: Client) -> None:
        task, _ = self._clients.pop(client)
        self._loop.unwatch(task.fileno())
        task.close()
        self._loop.files_left += 1


def _reply_pktinfo(level: int, kind: int, data: bytes) -> tuple[int, int, bytes]:
    """Turn a received pktinfo into one for replies: keep the local address as their source, but allow any interface.

    See struct in_pktinfo in ip(7) and struct in6_pktinfo in ipv6(7).
    """
    return level, kind, bytes(4) + data[4:] if level == socket.IPPROTO_IP else data[:16] + bytes(4)

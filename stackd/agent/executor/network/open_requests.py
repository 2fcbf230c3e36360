"""Tells a task's requests in progress from its idle connections, without knowing their protocol (design/routes)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Set

from stackd.agent.executor.network.listeners import has_clients
from stackd.net.kernel import sock_diag
from stackd.net.kernel.sock_diag import Connection

QUIET_SECONDS = 5.0
"""The silence after a response's last byte from which its connection is idle. A shorter one may be a pause in a stream."""

POLL_SECONDS = 0.1


def is_in_progress(connection: Connection) -> bool:
    """Return True if a server's connection is transferring data, or its client spoke last and so awaits a response."""
    if connection.queued_bytes:
        return True
    if not connection.received_bytes and not connection.acknowledged_bytes:
        return False
    awaits_response = connection.received_ago_ms < connection.sent_ago_ms or not connection.acknowledged_bytes
    return awaits_response or connection.sent_ago_ms < QUIET_SECONDS * 1000


def has_requests(pid: int, ports: Set[int]) -> bool:
    """Return True if requests are in progress on these ports, in the network namespace of a process."""
    try:
        connections = sock_diag.connections(f"/proc/{pid}/ns/net")
    except OSError:  # without root, or after the process has exited; any connection may then be a request
        return has_clients(pid, ports)
    return any(connection.port in ports and is_in_progress(connection) for connection in connections)


async def finish_requests(pid: int, ports: Set[int], may_finish: Callable[[], bool]) -> None:
    """Wait until a task has no request in progress, for as long as it `may_finish` them."""
    while may_finish() and await asyncio.to_thread(has_requests, pid, ports):
        await asyncio.sleep(POLL_SECONDS)

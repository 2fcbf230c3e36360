"""A follower's connection to the leader, shared by all forwarded calls.

The connection is replaced when the leader changes, or when this node's certificate or CA roots change. The old connection is
closed after a grace period, so that running streams aren't cut off.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from stackd.api.transport.addresses import ManagerAddress
from stackd.api.transport.forwarding import LeaderForwarder
from stackd.api.transport.mtls import TlsMaterial, secure_channel

RETIRE_SECONDS = 600.0
"""Time that forwarded calls get to finish on the old connection after a follower opens a new connection to the leader."""


class LeaderRoute:
    """Maintains the connection to the leader. `elsewhere` returns the leader's address, or None if this manager is the leader.
    Replaced connections are closed by tasks in `group`.
    """

    def __init__(
        self,
        elsewhere: Callable[[], ManagerAddress | None],
        material: Callable[[], TlsMaterial],
        group: asyncio.TaskGroup,
    ) -> None:
        self._leader_address = elsewhere
        self._material = material
        self._group = group
        self._current: tuple[str, TlsMaterial, LeaderForwarder] | None = None
        self._retired: set[asyncio.Task[None]] = set()

    def leader(self) -> LeaderForwarder | None:
        """Return a client that forwards calls to the Raft leader, or None if this manager is the leader. It reconnects if the
        leader or this node's certificate has changed. Errors from looking up the leader's address propagate.
        """
        leader_address = self._leader_address()
        if leader_address is None:
            return None
        address, material = str(leader_address), self._material()
        current = self._current
        if current is None or current[:2] != (address, material):
            self._retire()
            current = self._current = (address, material, LeaderForwarder(secure_channel(address, material)))
        return current[2]

    async def close(self) -> None:
        """Close all connections immediately."""
        self._retire()
        for task in tuple(self._retired):
            task.cancel()
        if self._retired:
            await asyncio.wait(self._retired)

    def _retire(self) -> None:
        current, self._current = self._current, None
        if current is not None:
            task = self._group.create_task(_close_gracefully(current[2]), name="close old leader connection")
            self._retired.add(task)
            task.add_done_callback(self._retired.discard)


async def _close_gracefully(channel: LeaderForwarder) -> None:
    try:
        await channel.close(RETIRE_SECONDS)
    except asyncio.CancelledError:
        await channel.close()
        raise

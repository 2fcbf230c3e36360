"""Asks the nodes how busy their hosts are. It runs only while a dashboard asks, and all viewers share one measurement."""

from __future__ import annotations

import asyncio

from stackd.api.agent.messages import HOST_USAGE
from stackd.api.agent.usage import HostUsageRequest
from stackd.api.control.stats import HostStats
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.manager.core.writer import Writer
from stackd.manager.dispatcher.session import SessionLookup

REUSE_SECONDS = 3.0
TIMEOUT_SECONDS = 4.0
"""A node that takes longer is left out, so that it doesn't hold back the others' figures."""


class HostUsage:
    """The latest measurement of all hosts."""

    def __init__(self, writer: Writer, session_of: SessionLookup) -> None:
        self._writer = writer
        self._session_of = session_of
        self._lock = asyncio.Lock()
        self._latest: tuple[HostStats, ...] = ()
        self._valid_until = float("-inf")

    async def current(self) -> tuple[HostStats, ...]:
        """Return the usage of each host whose node is connected and new enough to report it."""
        clock = asyncio.get_running_loop().time
        async with self._lock:
            if clock() >= self._valid_until:
                results = await asyncio.gather(*(self._measure(node.id) for node in self._writer.view.nodes.values()))
                self._latest = tuple(stats for stats in results if stats is not None)
                self._valid_until = clock() + REUSE_SECONDS
            return self._latest

    async def _measure(self, node_id: NodeId) -> HostStats | None:
        try:
            report = await self._session_of(node_id).queries.ask(HOST_USAGE, HostUsageRequest(), TIMEOUT_SECONDS)
        except StackdError:
            return None
        return HostStats(node_id=node_id, busy_share=report.busy_share, used_memory_bytes=report.used_memory_bytes)

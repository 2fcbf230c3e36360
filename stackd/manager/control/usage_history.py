"""Handlers for the history of services, routes and disks."""

from __future__ import annotations

from datetime import datetime

from stackd.api.control.stats import STATS_HISTORY, StatsHistory, StatsHistoryRequest, UsagePoint
from stackd.api.control.usage_history import MAX_POINTS, USAGE_HISTORY, UsageHistory, UsageHistoryRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.api.rpc.scope import present
from stackd.base.errors import NotFound
from stackd.base.formatting import format_time
from stackd.base.time import HOUR, MINUTE, SECOND, Instant
from stackd.manager.core.interfaces import OffLoop
from stackd.manager.core.lookup import node_name
from stackd.manager.core.writer import Writer
from stackd.manager.usage.history import KEPT, HistoryCollector, Question, removed_nodes
from stackd.manager.views.usage_history import history_view
from stackd.usage_history.marks import kept_release
from stackd.usage_history.selection import Selection


class UsageHistoryHandlers:
    """RPC handlers for `stackd stats --since`, `stackd why --at` and the dashboard's plots."""

    def __init__(self, writer: Writer, collector: HistoryCollector, off_loop: OffLoop) -> None:
        self._off_loop = off_loop
        self._writer = writer
        self._collector = collector

    @handles(USAGE_HISTORY)
    async def history(self, request: UsageHistoryRequest, caller: Caller) -> UsageHistory:
        question = _question(request, caller, self._writer.now)
        collected = await self._collector.collect(question, self._writer.view.nodes.values())
        view, period = self._writer.view, collected.period
        collected = collected._replace(missing=(*collected.missing, *removed_nodes(view, period)))
        # Older managers record no releases, and the state has the latest result of each.
        releases = [
            kept
            for release in view.releases.values()
            if request.marks
            and period.start <= release.created_at // MINUTE < period.end
            and question.selection.has_release(kept := kept_release(release))
        ]
        names = {node_id: node_name(view, node_id) for node_id in collected.extracts}
        return await self._off_loop(lambda: history_view(collected, names, releases))

    @handles(STATS_HISTORY)
    async def last_hour(self, request: StatsHistoryRequest, caller: Caller) -> StatsHistory:
        """Answer the dashboard of the previous release."""
        now = self._writer.now
        asked = UsageHistoryRequest(
            since=Instant(now - HOUR + MINUTE), stack=request.stack, names=present(request.service), points=60, totals=True
        )
        points = (
            UsagePoint(
                age_seconds=now // SECOND - int(datetime.fromisoformat(point.at).timestamp()),
                cpu_percent=point.cpu_percent,
                memory_bytes=point.memory_bytes,
                received_bytes_per_second=point.received_bytes_per_second,
                sent_bytes_per_second=point.sent_bytes_per_second,
                restarts=point.restarts,
            )
            for series in (await self.history(asked, caller)).services
            for point in series.points
        )
        return StatsHistory(points=tuple(points))


def _question(request: UsageHistoryRequest, caller: Caller, now: Instant) -> Question:
    """Keep a request to the time that history covers, and to the caller's stacks. Raises NotFound."""
    oldest = Instant(now - KEPT)
    since = max(request.since, oldest)
    until = min(Instant(request.until - 1), now) if request.until else now
    if since > until:
        message = f"there is no history of that period: it covers the time from {format_time(oldest)} to {format_time(now)}"
        raise NotFound("period.unknown", message, hint="name a time in the last 30 days")
    selection = Selection(stack=request.stack, names=request.names, allowed=caller.limit.stacks if caller.limit else None)
    points = min(max(request.points, 0), MAX_POINTS)
    return Question(since, until, selection, points, totals=request.totals, marks=request.marks)

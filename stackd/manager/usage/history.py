"""Collects the history of a period from the nodes, and says which of them it lacks."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from stackd.api.agent.messages import NODE_HISTORY
from stackd.api.agent.usage_history import NodeHistoryReport, NodeHistoryRequest
from stackd.api.control.usage_history import MissingNode
from stackd.base.errors import StackdError
from stackd.base.formatting import format_short_duration, format_time
from stackd.base.ids import NodeId
from stackd.base.time import DAY, MINUTE, Instant
from stackd.engine.state.model import Node
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name
from stackd.manager.core.writer import Writer
from stackd.manager.dispatcher.session import SessionLookup
from stackd.usage_history.extract import Extract, HistoryQuery
from stackd.usage_history.periods import Period
from stackd.usage_history.selection import Selection

KEPT = 30 * DAY
TIMEOUT_SECONDS = 10.0

MAX_ROWS = 50_000
"""The most rows that all nodes together send for one answer. Beyond that, the answer gets fewer points."""
_MIN_ROWS_OF_NODE = 5_000

_TOLERATED_MINUTES = 2
"""A node that has recorded this much less than a period, as after a restart of its daemon, doesn't count as missing."""


class Question(NamedTuple):
    """A caller's query. `since` is before `until`, and both are within the last thirty days."""

    since: Instant
    until: Instant
    selection: Selection
    points: int = 0
    totals: bool = False
    marks: bool = False


class Collected(NamedTuple):
    period: Period
    extracts: Mapping[NodeId, Extract]
    missing: tuple[MissingNode, ...]


class HistoryCollector:
    def __init__(self, writer: Writer, session_of: SessionLookup) -> None:
        self._writer = writer
        self._session_of = session_of

    async def collect(self, question: Question, nodes: Iterable[Node], seconds: float = TIMEOUT_SECONDS) -> Collected:
        """Ask `nodes`, again with longer steps for as long as one of them needs that. Each has `seconds` to answer."""
        asked = {node.id: node for node in nodes}
        max_rows = max(_MIN_ROWS_OF_NODE, MAX_ROWS // max(1, len(asked)))
        reports: dict[NodeId, NodeHistoryReport] = {}
        points = question.points
        finest = 1
        while True:
            period = Period.covering(question.since // MINUTE, question.until // MINUTE + 1, points, finest)
            query = HistoryQuery(
                period=period, selection=question.selection, totals=question.totals, marks=question.marks, max_rows=max_rows
            )
            answering = [node_id for node_id in asked if node_id not in reports or not reports[node_id].error]
            answers = await asyncio.gather(*(self._ask(node_id, query, seconds) for node_id in answering))
            reports.update(zip(answering, answers, strict=True))
            resolution = max((report.resolution for report in answers), default=0)
            series = max((report.found.too_many_series for report in answers), default=0)
            if resolution > finest:
                finest = resolution
            elif series and points:
                points = min(points // 2, max_rows // series)
            else:
                break
        view, now = self._writer.view, self._writer.now
        missing = [
            MissingNode(node=node_name(view, node_id), reason=reason)
            for node_id, report in reports.items()
            if (reason := _lack(report, asked[node_id], period, now))
        ]
        extracts = {node_id: report.found for node_id, report in reports.items() if not report.error}
        return Collected(period, extracts, tuple(sorted(missing, key=lambda one: one.node)))

    async def _ask(self, node_id: NodeId, query: HistoryQuery, seconds: float) -> NodeHistoryReport:
        try:
            queries = self._session_of(node_id).queries
        except StackdError:
            return NodeHistoryReport(error="it is not connected")
        if not queries.supports(NODE_HISTORY):
            return NodeHistoryReport(error="its version of stackd keeps no history")
        try:
            return await queries.ask(NODE_HISTORY, NodeHistoryRequest(query=query), seconds)
        except StackdError:
            return NodeHistoryReport(error="it does not respond")


def _lack(report: NodeHistoryReport, node: Node, period: Period, now: Instant) -> str:
    """Return why a node's history of a period is missing, wholly or in part, or ""."""
    if node.created_at >= period.end * MINUTE:
        return ""
    if report.error:
        return report.error
    reasons = []
    expected = min(period.end, now // MINUTE) - max(period.start, node.created_at // MINUTE)
    if (unrecorded := expected - report.found.recorded) > _TOLERATED_MINUTES:
        reasons.append(f"it has no record of {_minutes_text(unrecorded)} of this period")
    if report.found.is_damaged:
        reasons.append("one of its history files is damaged")
    if report.write_error:
        reasons.append(f"it can't write its history ({report.write_error})")
    return ", and ".join(reasons)


def _minutes_text(minutes: int) -> str:
    days, rest = divmod(minutes, 24 * 60)
    return f"{days}d{rest // 60}h" if days else format_short_duration(60 * minutes).removesuffix("0s")


def removed_nodes(view: View, period: Period) -> Iterator[MissingNode]:
    """Yield the nodes that have taken their history of a period with them, as far as the events tell."""
    events = (*(entry.event for entry in view.audit_entries.values()), *view.events.values())
    removals = (event for event in events if event.kind in ("node.left", "node.removed") and event.at > period.start * MINUTE)
    for event in {event.subject: event for event in removals}.values():
        yield MissingNode(node=event.subject, reason=f"it left the cluster at {format_time(event.at)}")

"""Messages by which the leader reads a node's history."""

from __future__ import annotations

from stackd.api.agent.query import QueryRequest, QueryResponse
from stackd.usage_history.extract import Extract, HistoryQuery

KEEPS_HISTORY_FEATURE = "keeps-history"


class NodeHistoryRequest(QueryRequest, tag="history-request"):
    query: HistoryQuery


class NodeHistoryReport(QueryResponse, tag="history-report"):
    """A node's history, with a phrase in `error` if it can't read that, and the cause in `write_error` if it can't add to it.

    If `resolution` is set, the node has a part of the period only that coarsely, and `found` is empty.
    """

    found: Extract = Extract()
    resolution: int = 0
    error: str = ""
    write_error: str = ""

"""Messages by which a manager searches the HTTP requests that a node has kept."""

from __future__ import annotations

from stackd.api.agent.query import QueryRequest, QueryResponse
from stackd.ingress.requests.records import NodeRequests, RequestFilter

KEEPS_REQUESTS_FEATURE = "keeps-requests"


class KeptRequestsRequest(QueryRequest, tag="kept-requests-request"):
    wanted: RequestFilter


class KeptRequestsReport(QueryResponse, tag="kept-requests-report"):
    """The requests that the node has found, or the `error` that kept it from reading them."""

    found: NodeRequests = NodeRequests()
    error: str = ""

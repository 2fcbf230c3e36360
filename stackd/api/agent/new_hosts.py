"""The query with which the leader has a node probe the ports of a host that is about to join."""

from __future__ import annotations

from stackd.api.agent.query import QueryRequest, QueryResponse


class SendProbesRequest(QueryRequest, tag="send-probes-request"):
    """Request to send the ID `sender` to the IP address `host`. Each port is a number and a protocol."""

    sender: str
    host: str
    ports: tuple[tuple[int, str], ...]


class ProbesSent(QueryResponse, tag="probes-sent"):
    pass

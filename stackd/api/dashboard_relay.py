"""The RPC in which an entry node passes a browser's request for the dashboard to a manager.

The node's certificate only opens the channel. The manager authorizes the request by its cookie.
"""

from __future__ import annotations

from stackd.api.rpc.method import Message, Streaming
from stackd.engine.state.values import Role


class RelayedRequest(Message, frozen=True, kw_only=True):
    """An HTTP request. The repr omits its headers and body, which have credentials."""

    method: str
    path: str
    query: str = ""
    headers: dict[str, str]
    body: bytes = b""

    def __repr__(self) -> str:
        return f"RelayedRequest({self.method} {self.path})"


class ResponsePart(Message, frozen=True, kw_only=True):
    """A part of an HTTP response: empty keepalives come first, then one with `status` and `headers`, and then the body."""

    status: int = 0
    headers: tuple[tuple[str, str], ...] = ()
    data: bytes = b""

    def __repr__(self) -> str:
        return f"ResponsePart(status={self.status})"


RELAY_DASHBOARD = Streaming("Dashboard.Relay", RelayedRequest, ResponsePart, nodes=Role.WORKER, local=True)

"""The interface through which the Raft transport gets its mutual TLS credentials. Certificates are managed elsewhere."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class PeerCredentials:
    """TLS context factories and peer identification for Raft connections.

    The factories are called for each new connection. Their contexts must require a peer certificate and allow only TLS 1.3.
    They raise StackdError if this node has no certificate.

    `node_id_of` returns the node ID of a verified certificate, given in the format of `ssl.SSLSocket.getpeercert`. It must
    raise ValueError for non-managers and removed nodes, because any peer that it accepts can send Raft messages, even before it
    appears in the local membership.
    """

    client_context: Callable[[], ssl.SSLContext]
    server_context: Callable[[], ssl.SSLContext]
    node_id_of: Callable[[Mapping[str, Any]], str]


def require_mutual_tls(context: ssl.SSLContext) -> ssl.SSLContext:
    """Return `context` after checking that it requires mutual TLS 1.3. Raises ValueError, which indicates a bug."""
    if context.verify_mode is not ssl.CERT_REQUIRED or context.minimum_version < ssl.TLSVersion.TLSv1_3:
        raise ValueError("a TLS context for Raft peers must require a certificate and allow only TLS 1.3")
    return context

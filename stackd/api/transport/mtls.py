"""gRPC over mutual TLS, which nodes and remote users use to reach a manager.

Both sides must present a certificate signed by the cluster's root CA. The listener reloads its certificate and roots at each
handshake, so they can be rotated without dropping connections. A certificate only authenticates the caller; each call is
authorized separately against the replicated state (`Authorize`).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import grpc
import grpc.aio

from stackd.api.rpc import codec
from stackd.base.errors import Refused, Unavailable
from stackd.engine.state.values import Role
from stackd.security.identity import CertificateInfo, NodeIdentity, read_certificate

MANAGER_NAME = "stackd-manager"
"""The server name in every manager's certificate, regardless of the manager's address."""

USER_STREAMS_LIMIT = 1024
"""Maximum number of concurrent streaming RPCs for all users of a manager together. The rest of its capacity is reserved for
nodes, whose tasks would be rescheduled if they couldn't connect.
"""

CALLS_LIMIT = 4096 + USER_STREAMS_LIMIT
"""Maximum number of concurrent calls: one per agent, plus user commands. Further calls are rejected."""

CONNECTIONS_LIMIT = 4096
"""Maximum number of open connections, including unauthenticated ones. Further connections are closed immediately. An idle
connection uses up to 50 KiB until its handshake times out, so this bounds the memory that an attacker can consume.
"""

HANDSHAKE_SECONDS = 5
"""TLS handshake timeout. It allows for hundreds of agents reconnecting at once and queueing behind each other."""

KEEPALIVE_MS = 10_000
"""Keepalive ping interval. A dead peer is detected after this plus `KEEPALIVE_TIMEOUT_MS`, even on an idle connection, because
both sides send and accept pings indefinitely.
"""
KEEPALIVE_TIMEOUT_MS = 5_000

RECONNECT_FIRST_MS = 100
RECONNECT_MAX_MS = 1_000
"""Maximum reconnect backoff. With gRPC's default of one second to two minutes, followers would be unable to forward calls to a
restarted leader for too long.
"""

STOP_SECONDS = 1.0

CERTIFICATE_CACHE_SIZE = 1024
"""Size of the cache of parsed certificates. Frequent callers are few, and parsing their certificates took a fifth of the
leader's time for a small forwarded call.
"""

_LIMITS = (
    ("grpc.max_receive_message_length", codec.MAX_MESSAGE_BYTES),
    ("grpc.max_send_message_length", codec.MAX_MESSAGE_BYTES),
    ("grpc.keepalive_time_ms", KEEPALIVE_MS),
    ("grpc.keepalive_timeout_ms", KEEPALIVE_TIMEOUT_MS),
    ("grpc.http2.ping_timeout_ms", KEEPALIVE_TIMEOUT_MS),
    ("grpc.http2.max_pings_without_data", 0),
)

SERVER_OPTIONS = (
    *_LIMITS,
    ("grpc.so_reuseport", 0),
    ("grpc.max_metadata_size", 16 * 1024),
    ("grpc.max_allowed_incoming_connections", CONNECTIONS_LIMIT),
    ("grpc.server_handshake_timeout_ms", HANDSHAKE_SECONDS * 1000),
    ("grpc.http2.min_ping_interval_without_data_ms", KEEPALIVE_MS // 2),
)

CLIENT_OPTIONS = (
    *_LIMITS,
    ("grpc.enable_retries", 0),
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", RECONNECT_FIRST_MS),
    ("grpc.max_reconnect_backoff_ms", RECONNECT_MAX_MS),
)


@dataclass(frozen=True, slots=True)
class TlsMaterial:
    """A certificate, its private key and the trusted CA roots, in PEM form. `certificate` may be followed by intermediates."""

    certificate: bytes
    key: bytes
    roots: bytes

    def __repr__(self) -> str:
        return "TlsMaterial()"


@dataclass(frozen=True, slots=True)
class Peer:
    """The remote end of a call, as identified by its certificate."""

    presented: CertificateInfo
    address: str

    @property
    def is_manager(self) -> bool:
        identity = self.presented.identity
        return isinstance(identity, NodeIdentity) and identity.role is Role.MANAGER


def peer_of(context: Any) -> Peer:
    """Return the client certificate and IP address of an mTLS gRPC call. Raises StackdError("security.certificate.bad") if the
    certificate doesn't name a node.
    """
    return Peer(_parse_certificate(context.auth_context()["x509_pem_cert"][0]), _address(context.peer()))


_parse_certificate = lru_cache(CERTIFICATE_CACHE_SIZE)(read_certificate)
"""Cached certificate parser. Caching is safe because a certificate is immutable, and each call still checks against the cluster
state that it is valid.
"""


@asynccontextmanager
async def serve_tls(address: str, material: Callable[[], TlsMaterial], handlers: Sequence[Any]) -> AsyncIterator[int]:
    """Serve gRPC with mTLS for the duration of the block, and yield the port. `address` is `host:port` or `[v6]:port`. Raises
    Refused("api.listen.failed").
    """
    server = grpc.aio.server(options=SERVER_OPTIONS, maximum_concurrent_rpcs=CALLS_LIMIT)
    server.add_generic_rpc_handlers(tuple(handlers))
    try:
        port = server.add_secure_port(address, _server_credentials(material))
    except RuntimeError as exc:
        raise Refused(
            "api.listen.failed", f"cannot listen on {address}: {exc}", hint="check whether another daemon is using the port"
        ) from exc
    await server.start()
    try:
        yield int(port)
    finally:
        await server.stop(STOP_SECONDS)


def secure_channel(address: str, material: TlsMaterial, server_name: str = MANAGER_NAME) -> grpc.aio.Channel:
    """Open a channel to the manager at `address`, whose certificate must contain `server_name`."""
    options = (*CLIENT_OPTIONS, ("grpc.ssl_target_name_override", server_name))
    return grpc.aio.secure_channel(address, client_credentials(material), options=options)


def client_credentials(material: TlsMaterial) -> Any:
    return grpc.ssl_channel_credentials(material.roots, material.key, material.certificate)


def unreachable(address: str, error: Any) -> Unavailable:
    """Return the error for a call that didn't reach the manager."""
    return Unavailable("api.manager.unreachable", f"cannot reach the manager at {address}: {error.details()}")


def _server_credentials(material: Callable[[], TlsMaterial]) -> Any:
    current = material()

    def newest() -> Any:
        """Return the new server credentials, or None if they are unchanged. gRPC calls this at every handshake."""
        nonlocal current
        now = material()
        if now == current:
            return None
        current = now
        return _configuration(now)

    return grpc.dynamic_ssl_server_credentials(_configuration(current), newest, require_client_authentication=True)


def _configuration(material: TlsMaterial) -> Any:
    pair = (material.key, material.certificate)
    return grpc.ssl_server_certificate_configuration([pair], root_certificates=material.roots)


def _address(peer: str) -> str:
    """Extract the IP address from a gRPC peer string such as `ipv4:10.0.0.2:41234` or `ipv6:%5B::1%5D:41234`."""
    host = peer.partition(":")[2].replace("%5B", "[").replace("%5D", "]")
    return host.rpartition(":")[0].strip("[]")

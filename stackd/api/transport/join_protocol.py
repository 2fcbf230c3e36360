"""The join protocol over TLS, for nodes and CI jobs that have no valid certificate. It has five requests:

    1. RootRequest      over an unverified connection; the returned root CA must match the digest in the join token
    2. JoinRequest      a token and a CSR, over a connection verified with that root; returns a certificate
    3. RenewalRequest   replaces both for a node that already knows the root, but whose certificate has expired
    4. OidcLoginRequest a CI job's OIDC token and a CSR, over a connection verified with the root in its context
    5. ClockRequest     the time of a node that can't connect, verified with the root whatever its dates; grants nothing

No secret is sent before the cluster has proved that it matches the token, so a man in the middle learns nothing. gRPC isn't
used because its library can neither skip server verification nor make client certificates optional.

A message is a four-byte length followed by MessagePack. Each connection carries one request. Message size, connection time and
connection count are limited.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Protocol

import msgspec

from stackd.api.rpc import codec
from stackd.api.rpc.codec import Failure
from stackd.api.transport.address_probes import send_probes
from stackd.api.transport.mtls import TlsMaterial
from stackd.api.transport.ssh_tunnel import SshTunnel
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.security.authority import RootCertificate
from stackd.security.identity import AUTHORITY_NAME
from stackd.security.tls import client_context, server_context, unverified_context
from stackd.security.tokens import JoinToken

log = logging.getLogger(__name__)

MAX_MESSAGE_BYTES = 64 * 1024
"""Maximum size of a message between a joining node and a manager. CA roots, signing requests and certificates take only a few
KiB.
"""

CONNECTIONS_LIMIT = 64
"""Maximum number of concurrent connections. A new connection evicts the oldest, so idle connections can't lock out joining
nodes: a real join finishes long before this many more arrive.
"""

SERVE_SECONDS = 10.0
"""Time limit for one connection, from handshake to response. It cuts off clients that send very slowly."""

REQUEST_TIMEOUT_SECONDS = 15.0
"""Time that a joining node waits for one response from a manager."""

REDIRECTS_LIMIT = 3

ANSWER_SECONDS = 4.0
"""Time after which a manager's address counts as unreachable. It allows for two retransmissions."""

_LENGTH_BYTES = 4


class RootRequest(msgspec.Struct, frozen=True, kw_only=True, tag="root"):
    pass


class JoinRequest(msgspec.Struct, frozen=True, kw_only=True, tag="join"):
    """Request to join the cluster. `secret` is the second half of the token, and `request` is a certificate signing request
    (PEM). `address` is the IP address that the node wants for its tasks' traffic, or "" for its source address. It is probed
    (`address_probes`). The listener fills in `peer`.
    """

    secret: str
    request: bytes
    hostname: str = ""
    address: str = ""
    availability: str = "active"
    peer: str = ""
    listen_error: str = ""
    """The reason why the node can't listen on a manager's ports, or "" if it can."""
    encryption_error: str | None = None
    """The reason why the node can't encrypt its tasks' traffic, or "" if it can."""
    version: str = ""
    """The version of the node's stackd. Releases before 2.0 send none."""

    def __repr__(self) -> str:
        return f"JoinRequest(hostname={self.hostname!r}, address={self.address!r})"


class RenewalRequest(msgspec.Struct, frozen=True, kw_only=True, tag="renew"):
    """A node's request to renew its expired `certificate`. `request` is a certificate signing request, and must use the same
    key, which proves the node's identity.
    """

    certificate: bytes
    request: bytes


class ClockRequest(msgspec.Struct, frozen=True, kw_only=True, tag="clock"):
    """A node's report that its clock shows `now`. The other fields prove its identity, as in a `RenewalRequest`."""

    certificate: bytes
    request: bytes
    now: int


class ClockResponse(msgspec.Struct, frozen=True, kw_only=True, tag="clock-is"):
    """A phrase such as "more than a day behind", or "" if the node's clock is good enough for certificates."""

    skew: str


class OidcLoginRequest(msgspec.Struct, frozen=True, kw_only=True, tag="login"):
    """A CI job's request to exchange its OIDC `token` for a certificate of `user`. `request` is a certificate signing request
    (PEM). The server fills in `peer`, the client's address.
    """

    user: str
    token: str
    request: bytes
    peer: str = ""

    def __repr__(self) -> str:
        return f"OidcLoginRequest(user={self.user!r})"


class OidcLoginResponse(msgspec.Struct, frozen=True, kw_only=True, tag="logged-in"):
    """A user certificate that is valid for `life_seconds`, and all currently trusted CA roots."""

    certificate: bytes
    roots: bytes
    life_seconds: int


class RootResponse(msgspec.Struct, frozen=True, kw_only=True, tag="root-is"):
    """All currently trusted CA roots, starting with the one that join tokens refer to."""

    roots: bytes


class JoinResponse(msgspec.Struct, frozen=True, kw_only=True, tag="joined"):
    """The response to a successful join. `managers` are the addresses at which managers serve nodes, and `peer` is the node's
    address as seen by this manager.
    """

    node_id: str
    cluster: str
    certificate: bytes
    roots: bytes
    managers: tuple[str, ...]
    peer: str = ""
    data_path_port: int = 0
    contacted: str = ""
    """The advertise address of the manager that the node asked first, or "" if it is unknown. `join` fills it in."""


class Redirect(msgspec.Struct, frozen=True, kw_only=True, tag="ask"):
    """A follower's reply that tells a joining node to repeat its request at the leader's `address`. `sender` is the
    follower's own advertise address.
    """

    address: str
    sender: str = ""


class Denied(msgspec.Struct, frozen=True, kw_only=True, tag="denied"):
    failure: Failure


AnyJoinRequest = RootRequest | JoinRequest | RenewalRequest | OidcLoginRequest | ClockRequest
AnyJoinResponse = RootResponse | JoinResponse | Redirect | Denied | OidcLoginResponse | ClockResponse


_encode = msgspec.msgpack.Encoder().encode
_request_decoder: msgspec.msgpack.Decoder[AnyJoinRequest] = msgspec.msgpack.Decoder(AnyJoinRequest)
_response_decoder: msgspec.msgpack.Decoder[AnyJoinResponse] = msgspec.msgpack.Decoder(AnyJoinResponse)


class JoinHandler(Protocol):
    """The manager's side of the join protocol."""

    def roots(self) -> bytes: ...

    async def join(self, request: JoinRequest) -> JoinResponse | Redirect:
        """Admit a node to the cluster. Raises StackdError, typically Refused("cluster.token.wrong")."""
        ...

    async def renew(self, request: RenewalRequest) -> JoinResponse | Redirect:
        """Renew a node's expired certificate. Raises StackdError, typically Refused("api.access.denied")."""
        ...

    async def compare_clock(self, request: ClockRequest) -> ClockResponse | Redirect:
        """Judge the clock of a node that can't connect. Raises StackdError, typically Refused("api.access.denied")."""
        ...

    async def log_in(self, request: OidcLoginRequest) -> OidcLoginResponse | Redirect:
        """Exchange an OIDC token for a user certificate. Raises StackdError, typically Refused("login.refused")."""
        ...


@asynccontextmanager
async def serve_joiners(host: str, port: int, material: Callable[[], TlsMaterial], handler: JoinHandler) -> AsyncIterator[int]:
    """Listen for requests from new nodes to join the cluster, or to renew an expired certificate, for the duration of the
    block. Yield the port. Raises Refused("api.listen.failed").
    """
    listener = _Listener(handler, server_context(material))
    hosts = ["::", "0.0.0.0"] if host == "::" else [host]  # asyncio binds "::" for IPv6 only, unlike gRPC and Raft
    try:
        server = await asyncio.start_server(listener.connected, hosts, port, backlog=CONNECTIONS_LIMIT)
    except OSError as exc:
        raise Refused(
            "api.listen.failed", f"cannot listen on {host}:{port}: {exc}", hint="check whether another daemon is using the port"
        ) from exc
    try:
        yield int(server.sockets[0].getsockname()[1])
    finally:
        server.close()
        listener.end()


class _Listener:
    """The TLS server that new nodes contact to join the cluster. It counts connections before the TLS handshake, because
    asyncio's TLS server would allow any number of stalled handshakes.
    """

    def __init__(self, handler: JoinHandler, context: ssl.SSLContext) -> None:
        self._handler = handler
        self._context = context
        self._serving: dict[asyncio.Task[Any], None] = {}
        """The asyncio tasks that serve open join connections, oldest first."""

    async def connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        if len(self._serving) >= CONNECTIONS_LIMIT:
            oldest = next(iter(self._serving))
            del self._serving[oldest]
            oldest.cancel()
        self._serving[task] = None
        peer = _peer(writer)
        try:
            async with asyncio.timeout(SERVE_SECONDS):
                await writer.start_tls(self._context)
                await self._serve(reader, writer)
        except (OSError, TimeoutError, asyncio.IncompleteReadError, StackdError) as exc:
            log.info("join connection closed: peer=%s reason=%s", peer, str(exc) or type(exc).__name__)
        except asyncio.CancelledError:
            log.info("join connection closed: peer=%s reason=evicted by a newer connection", peer)
        finally:
            self._serving.pop(task, None)
            writer.transport.abort()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            request = _request_decoder.decode(await _receive(reader))
        except msgspec.DecodeError as exc:
            raise StackdError("api.message.malformed", f"malformed join request: {exc}") from exc
        await _send(writer, await self._handle(request, _peer(writer)))
        await reader.read(1)  # the client closes the connection once it has the response

    async def _handle(self, request: AnyJoinRequest, peer: str) -> AnyJoinResponse:
        if isinstance(request, RootRequest):
            return RootResponse(roots=self._handler.roots())
        try:
            if isinstance(request, RenewalRequest):
                return await self._handler.renew(request)
            if isinstance(request, ClockRequest):
                return await self._handler.compare_clock(request)
            if isinstance(request, OidcLoginRequest):
                return await self._handler.log_in(msgspec.structs.replace(request, peer=peer))
            response = await self._handler.join(msgspec.structs.replace(request, peer=peer))
            if isinstance(response, JoinResponse) and request.address not in ("", peer):
                send_probes(response.node_id, (request.address, peer), response.data_path_port)
            return response
        except StackdError as error:
            log.warning("join request rejected: peer=%s code=%s", peer, error.code)
            return Denied(failure=codec.failure_of(error))

    def end(self) -> None:
        for task in self._serving:
            task.cancel()


async def join(address: str, token: JoinToken, request: JoinRequest) -> JoinResponse:
    """Join the cluster of `token` through the manager whose join listener is at `address` (`host:port`).

    Raises Unavailable("api.manager.unreachable"), StackdError("security.root.other") if the manager belongs to another cluster,
    or the manager's error.
    """
    redirects: list[Redirect] = []
    try:
        response = await _request_from_leader(address, request, partial(_verified_roots, token=token), JoinResponse, redirects)
    except Unavailable as error:
        if len(redirects) == 1 and error.code == "api.manager.unreachable":
            error.hint = (
                "that is the address which the leader advertises; join at an address of the leader that this host reaches, or "
                "start the leader's daemon with `--advertise-addr ADDRESS`"
            )
        raise
    leader = next(iter(response.managers), "")
    return msgspec.structs.replace(response, contacted=redirects[0].sender if redirects else leader)


async def manager_answers(address: str, roots: bytes) -> bool:
    """Return True if a manager of the cluster with these CA `roots` listens for joining nodes at `address`."""
    try:
        async with asyncio.timeout(ANSWER_SECONDS):
            await _send_request(address, client_context(roots), AUTHORITY_NAME, RootRequest())
    except TimeoutError, StackdError:
        return False
    return True


async def renew_expired(address: str, roots: bytes, request: RenewalRequest) -> JoinResponse:
    """Renew a node's expired certificate, verifying the manager with the known CA `roots`. Raises
    Unavailable("api.manager.unreachable") or the manager's error.
    """
    return await _request_from_leader(address, request, _known(roots), JoinResponse)


async def compare_clock(address: str, roots: bytes, request: ClockRequest) -> ClockResponse:
    """Have a manager judge this node's clock. Raises Unavailable("api.manager.unreachable") or the manager's error."""
    return await _request_from_leader(address, request, _known(roots), ClockResponse)


async def log_in(address: str, roots: bytes, request: OidcLoginRequest, tunnel: SshTunnel | None = None) -> OidcLoginResponse:
    """Exchange an OIDC token for a user certificate, verifying the manager with the known CA `roots`. Raises
    Unavailable("api.manager.unreachable") or the manager's error.
    """
    return await _request_from_leader(address, request, _known(roots), OidcLoginResponse, tunnel=tunnel)


def _known(roots: bytes) -> Callable[[str], Awaitable[bytes]]:
    async def roots_at(_address: str) -> bytes:
        return roots

    return roots_at


async def _request_from_leader[R: (JoinResponse, OidcLoginResponse, ClockResponse)](
    address: str,
    request: AnyJoinRequest,
    roots_at: Callable[[str], Awaitable[bytes]],
    expected: type[R],
    redirects: list[Redirect] | None = None,
    *,
    tunnel: SshTunnel | None = None,
) -> R:
    """Send a request to `address`, follow redirects to the leader, and return its response. They are added to `redirects`."""
    for _ in range(REDIRECTS_LIMIT):
        context = client_context(await roots_at(address), ignores_dates=isinstance(request, ClockRequest))
        response = await _send_request(address, context, AUTHORITY_NAME, request, tunnel)
        if isinstance(response, expected):
            return response
        match response:
            case Redirect():
                address = response.address
                if redirects is not None:
                    redirects.append(response)
            case Denied():
                raise codec.error_of(response.failure)
            case _:
                raise StackdError("api.message.malformed", f"{address} sent an unexpected response")
    raise Unavailable(
        "api.manager.unreachable", "the managers disagree about which one is the leader", hint="try again in a moment"
    )


async def _verified_roots(address: str, token: JoinToken) -> bytes:
    """Fetch the cluster's CA roots, and verify that one of them matches the token's digest."""
    response = await _send_request(address, unverified_context(), AUTHORITY_NAME, RootRequest())
    if not isinstance(response, RootResponse):
        raise StackdError("api.message.malformed", f"{address} sent an unexpected response")
    return RootCertificate.trusted_by_digest(response.roots, token.digest).pem


async def _send_request(
    address: str, context: ssl.SSLContext, server_name: str, request: AnyJoinRequest, tunnel: SshTunnel | None = None
) -> AnyJoinResponse:
    host, _, port = address.rpartition(":")
    try:
        async with asyncio.timeout(REQUEST_TIMEOUT_SECONDS):
            if tunnel is None:
                opening = asyncio.open_connection(host.strip("[]"), int(port), ssl=context, server_hostname=server_name)
            else:
                opening = asyncio.open_unix_connection(tunnel.socket_to(address), ssl=context, server_hostname=server_name)
            reader, writer = await opening
            try:
                await _send(writer, request)
                return _response_decoder.decode(await _receive(reader))
            finally:
                writer.transport.abort()
    except ssl.SSLCertVerificationError as exc:
        reason = f"cannot verify that the manager at {address} belongs to the cluster: {exc.verify_message}"
        raise StackdError("security.root.other", reason, hint="check the address") from exc
    except (OSError, TimeoutError, asyncio.IncompleteReadError) as exc:
        reason = str(exc) or "timed out"
        raise Unavailable(
            "api.manager.unreachable",
            f"cannot connect to a manager's join port at {address}: {reason}",
            hint="check the address, the port and the firewall",
        ) from exc
    except (ValueError, msgspec.DecodeError) as exc:
        raise StackdError("api.message.malformed", f"{address} does not speak stackd's join protocol: {exc}") from exc


async def _receive(reader: asyncio.StreamReader) -> bytes:
    length = int.from_bytes(await reader.readexactly(_LENGTH_BYTES))
    if length > MAX_MESSAGE_BYTES:
        raise StackdError("api.message.too_large", f"message size of {length} bytes exceeds the limit of {MAX_MESSAGE_BYTES}")
    return await reader.readexactly(length)


async def _send(writer: asyncio.StreamWriter, message: AnyJoinRequest | AnyJoinResponse) -> None:
    data = _encode(message)
    writer.write(len(data).to_bytes(_LENGTH_BYTES) + data)
    await writer.drain()


def _peer(writer: asyncio.StreamWriter) -> str:
    name = writer.get_extra_info("peername")
    return str(name[0]) if name else ""

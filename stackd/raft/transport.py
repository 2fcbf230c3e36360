"""The Raft transport: one mutual TLS connection between each pair of members. Implements `peers.Peers`.

The member with the lower node ID dials. The other member also dials after a delay, because the lower one may not know about it.
If both connect, the connection dialled by the lower ID wins. A new connection dialled by the same side replaces the old one.

A peer is identified by its certificate, which must match the dialled node or, for an inbound connection, belong to the cluster.
Its `Hello` must agree with the certificate. Addresses are therefore only hints: a peer that is not at its own address is tried
at the fallback addresses, so members find each other even if all of them have moved.

Everything runs in the thread that calls `poll`. Sockets are non-blocking and DNS lookups use a thread pool, so an unresponsive
peer or name server delays no other peer. Each new connection gets a fresh TLS context and existing ones are unaffected, so
certificates rotate without disconnecting.

The transport only detects dead connections. Raft's own heartbeats determine whether a peer is healthy.

Two members share one connection, because the library needs messages in order and without duplicates.
"""

from __future__ import annotations

import logging
import os
import random
import select
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from stackd.base.errors import StackdError
from stackd.base.records import encode
from stackd.raft.address import Address, Resolver, parse_ip_address
from stackd.raft.credentials import PeerCredentials, require_mutual_tls
from stackd.raft.handshake import MAX_HELLO_BYTES, verify_hello, verify_peer_certificate
from stackd.raft.links import PeerLink, PendingConnection
from stackd.raft.peers import MAX_MESSAGE_BYTES, MAX_QUEUED_BYTES, Connected, Disconnected, Hello, PeerEvent, Received
from stackd.raft.stream import Stream, StreamBroken

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class TransportLimits:
    """Timeouts and limits of the Raft transport."""

    handshake_seconds: float = 3.0
    """Timeout from dialling or accepting until the Hello arrives. It allows for a slow TLS handshake."""
    first_retry_seconds: float = 0.05
    """Initial redial delay. It doubles with each attempt, and random jitter shortens it by up to half."""
    max_retry_seconds: float = 1.0
    """Maximum redial delay, which bounds how long a restarted member waits to be dialled by peers with a lower ID."""
    higher_id_delay_seconds: float = 1.0
    """Time that the member with the higher node ID waits for a connection before it dials the peer itself."""
    stable_seconds: float = 5.0
    """A connection that lasted this long resets the redial backoff."""
    max_inbound_handshakes: int = 32
    """Maximum number of inbound connections that are still handshaking.

    A new connection evicts the oldest, so idle connections cannot lock out real members, whose handshakes take milliseconds.
    """
    queued_bytes: int = MAX_QUEUED_BYTES
    accept_pause_seconds: float = 1.0
    """Pause after a failed accept. The usual cause is file descriptor exhaustion, so an immediate retry would fail too."""


DEFAULT_TRANSPORT_LIMITS = TransportLimits()

REJECTION_HISTORY = 64
"""Number of recent (address, reason) pairs remembered so that repeated connection rejections are logged only once."""


class TlsPeers:
    """The network transport between Raft members: one TCP connection with mutual TLS per peer. Takes ownership of `listener`,
    and closes it on shutdown.
    """

    def __init__(
        self,
        hello: Hello,
        listener: socket.socket,
        credentials: PeerCredentials,
        *,
        fallback_addresses: Sequence[str] = (),
        limits: TransportLimits = DEFAULT_TRANSPORT_LIMITS,
        clock: Callable[[], float] = time.monotonic,
        rng: random.Random | None = None,
    ) -> None:
        """Initialize the Raft transport. `hello` identifies this node to its peers. `fallback_addresses` ("host:port") are also
        tried when dialling a peer, in case it has moved from its recorded address.
        """
        self._hello = hello
        self._listener = listener
        self._credentials = credentials
        self._fallback_addresses = fallback_addresses
        self._limits = limits
        self._clock = clock
        self._rng = rng or random.Random()
        self._links: dict[str, PeerLink] = {}
        self._pending: dict[int, PendingConnection] = {}
        self._open: dict[int, tuple[str, Stream]] = {}
        self._watched: dict[int, int] = {}
        """The event mask registered with `_epoll`, by file descriptor."""
        self._events: list[PeerEvent] = []
        self._resolver = Resolver(self.wake)
        self._epoll = select.epoll()
        self._idle_epoll = select.epoll()
        """The epoll set that an idle Raft leader sleeps on. It watches only the listening socket and the wakeup eventfd, so
        that heartbeat responses don't wake the thread.
        """
        self._wake_lock = threading.Lock()
        self._wake_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._woken = False
        self._closed = False
        self._accept_again: float | None = None
        self._rejections: deque[tuple[str, str]] = deque(maxlen=REJECTION_HISTORY)
        listener.setblocking(False)
        for waiting in (self._epoll, self._idle_epoll):
            waiting.register(listener.fileno(), select.EPOLLIN)
            waiting.register(self._wake_fd, select.EPOLLIN | select.EPOLLET)  # edge-triggered: no need to read it

    # -- The Peers interface

    def send(self, peer: str, message: bytes) -> None:
        link = self._links.get(peer)
        if link is None or link.stream is None:
            return
        stream = link.stream
        try:
            if stream.queued_bytes + len(message) > self._limits.queued_bytes:
                raise StreamBroken("raft.peer.slow", f"the peer is not reading: {stream.queued_bytes} bytes are queued")
            stream.send(message)
            self._watch(stream)
        except StreamBroken as broken:
            self._on_broken(peer, stream, broken)

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        desired = {peer: address for peer, address in addresses.items() if peer != self._hello.node}
        for peer, link in list(self._links.items()):
            if link.address is not None and desired.get(peer) != link.address:
                self._remove_peer(peer, link)
        for peer, address in desired.items():
            link = self._links.setdefault(peer, PeerLink(address, next_dial=self._clock() + self._min_dial_delay_seconds(peer)))
            link.address = address

    def poll(self, timeout: float | None) -> Sequence[PeerEvent]:
        until = None if timeout is None else self._clock() + timeout
        while True:
            due = self._run_timers()
            self._select(self._wait_seconds(until, due))
            if self._events or self._woken or (until is not None and self._clock() >= until):
                events, self._events, self._woken = self._events, [], False
                return events

    def idle(self, timeout: float | None) -> bool:
        streams = [link.stream for link in self._links.values()]
        is_busy = any(stream is None or stream.queued_bytes for stream in streams)
        if is_busy or self._events or self._pending or self._accept_again is not None:
            return False
        self._idle_epoll.poll(timeout)
        return True

    def wake(self) -> None:
        with self._wake_lock:
            if not self._closed:
                os.eventfd_write(self._wake_fd, 1)

    def close(self) -> None:
        with self._wake_lock:
            if self._closed:
                return
            self._closed = True
        for stream in [*(pending.stream for pending in self._pending.values()), *(stream for _, stream in self._open.values())]:
            stream.close()
        self._epoll.close()
        self._idle_epoll.close()
        self._listener.close()
        os.close(self._wake_fd)
        self._resolver.close()

    def connection_errors(self) -> dict[str, str]:
        """Return the last connection error of each disconnected peer, for display. Thread-safe."""
        return {peer: link.error for peer, link in list(self._links.items()) if link.error}

    # -- One iteration of poll

    def _wait_seconds(self, until: float | None, due: float | None) -> float | None:
        if self._events:
            return 0.0
        ends = [at for at in (until, due) if at is not None]
        return max(0.0, min(ends) - self._clock()) if ends else None

    def _select(self, wait: float | None) -> None:
        for fd, mask in self._epoll.poll(wait):
            if fd == self._wake_fd:
                self._woken = True
            elif fd == self._listener.fileno():
                self._accept()
            elif fd in self._pending:
                self._continue_handshake(self._pending[fd])
            elif fd in self._open:
                self._exchange(*self._open[fd], mask)

    def _run_timers(self) -> float | None:
        """Redial peers, time out handshakes and resume accepting. Return the next deadline, or None."""
        disconnected = [(peer, link) for peer, link in self._links.items() if link.stream is None]
        if not disconnected and not self._pending and self._accept_again is None:
            return None
        now = self._clock()
        self._dial_resolved(now)
        for pending in [pending for pending in self._pending.values() if pending.until <= now]:
            self._abort_handshake(pending, StreamBroken("raft.peer.unreachable", "the connection attempt timed out"))
        for peer, link in disconnected:
            if link.needs_dial and link.next_dial <= now:
                self._dial(peer, link, now)
        if self._accept_again is not None and self._accept_again <= now:
            self._accept_again = None
            self._epoll.register(self._listener.fileno(), select.EPOLLIN)
        dials = [link.next_dial for _, link in disconnected if link.needs_dial]
        ends = [pending.until for pending in self._pending.values()]
        return min((*dials, *ends, *filter(None, [self._accept_again])), default=None)

    # -- Establishing connections

    def _min_dial_delay_seconds(self, peer: str) -> float:
        return 0.0 if self._hello.node < peer else self._limits.higher_id_delay_seconds

    def _dial(self, peer: str, link: PeerLink, now: float) -> None:
        link.dialling, link.dialled_address = True, self._next_address(link)
        try:
            address = parse_ip_address(link.dialled_address)
        except ValueError as exc:
            self._fail_to_dial(peer, link, StreamBroken("raft.peer.unreachable", str(exc)))
            return
        if address is None:
            self._resolver.start_lookup(link.dialled_address)
        else:
            self._connect(peer, link, address, now)

    def _next_address(self, link: PeerLink) -> str:
        """Return the next address at which to dial a Raft peer. Attempts cycle through its recorded address and, in case it has
        moved, the fallback addresses that no connected peer has.
        """
        assert link.address is not None
        found = {other.address for other in self._links.values() if other.stream is not None}
        candidates = (link.address, *(candidate for candidate in self._fallback_addresses if candidate not in found))
        return candidates[link.attempts % len(candidates)]

    def _dial_resolved(self, now: float) -> None:
        for name, addresses in self._resolver.take_results().items():
            for peer, link in self._links.items():
                if link.dialled_address != name or not link.dialling or self._is_handshaking(peer):
                    continue
                if addresses:
                    self._connect(peer, link, addresses[link.attempts % len(addresses)], now)
                else:
                    self._fail_to_dial(
                        peer, link, StreamBroken("raft.peer.unreachable", f"cannot resolve the host name in {name}")
                    )

    def _is_handshaking(self, peer: str) -> bool:
        return any(pending.dialled == peer for pending in self._pending.values())

    def _connect(self, peer: str, link: PeerLink, address: Address, now: float) -> None:
        try:
            context = require_mutual_tls(self._credentials.client_context())
            stream = Stream(address.start_connect(), context, connected=False, dialled=True)
        except OSError as exc:
            self._fail_to_dial(peer, link, StreamBroken("raft.peer.unreachable", exc.strerror or str(exc)))
        except StackdError as exc:
            self._fail_to_dial(peer, link, exc)
        else:
            self._pending[stream.fd] = PendingConnection(stream, peer, now + self._limits.handshake_seconds)
            self._watch(stream)

    def _accept(self) -> None:
        """Accept pending connections, up to the handshake limit per call, so that established peers are not starved."""
        for _ in range(self._limits.max_inbound_handshakes):
            try:
                raw, candidate = self._listener.accept()
            except BlockingIOError:
                return
            except OSError as exc:
                log.warning("failed to accept a Raft connection, pausing: reason=%s", exc.strerror)
                self._epoll.unregister(self._listener.fileno())
                self._accept_again = self._clock() + self._limits.accept_pause_seconds
                return
            inbound = [pending for pending in self._pending.values() if pending.dialled is None]
            if len(inbound) >= self._limits.max_inbound_handshakes:
                self._abort_handshake(inbound[0], StreamBroken("raft.peer.closed", "too many incomplete handshakes"))
            self._start_inbound_handshake(raw, candidate[0])

    def _start_inbound_handshake(self, raw: socket.socket, remote_address: str) -> None:
        try:
            stream = Stream(raw, require_mutual_tls(self._credentials.server_context()), connected=True, dialled=False)
        except (OSError, StackdError) as exc:
            raw.close()
            self._log_rejection(str(exc), remote_address)
            return
        self._pending[stream.fd] = PendingConnection(
            stream, None, self._clock() + self._limits.handshake_seconds, remote_address
        )
        self._watch(stream)

    def _continue_handshake(self, pending: PendingConnection) -> None:
        stream = pending.stream
        try:
            if not stream.advance():
                self._watch(stream)
                return
            if not pending.name:
                pending.name = verify_peer_certificate(
                    stream.certificate(), self._credentials, self._hello.node, pending.dialled
                )
                stream.send(encode(self._hello))
            stream.receive()
            hello = stream.frames(MAX_HELLO_BYTES, most=1)
            if hello:
                self._establish(pending, verify_hello(hello[0], self._hello, pending.name))
            elif stream.error is not None:
                raise stream.error
            else:
                stream.flush()
                self._watch(stream)
        except StreamBroken as broken:
            self._abort_handshake(pending, broken)

    def _establish(self, pending: PendingConnection, hello: Hello) -> None:
        """Register a connection whose handshake is complete, closing any previous connection to the same peer."""
        peer, stream, dialled = hello.node, pending.stream, pending.dialled is not None
        link = self._links.setdefault(peer, PeerLink(None))
        if link.stream is not None:
            self._check_supersedes(link, dialled, peer)
            self._drop(peer, link.stream)
        del self._pending[stream.fd]
        link.stream, link.was_dialled, link.opened_at, link.error, link.dialled_address = stream, dialled, self._clock(), "", ""
        if dialled:
            link.dialling = False
        self._open[stream.fd] = (peer, stream)
        self._events.append(Connected(peer, hello))
        log.info("connected to Raft peer: peer=%s", peer)
        self._deliver(peer, stream)

    def _check_supersedes(self, link: PeerLink, dialled: bool, peer: str) -> None:
        """Raise StreamBroken if a second connection to the same Raft peer must not replace the existing one.

        If both nodes dialled, both keep the connection dialled by the lower node ID. If the same node dialled twice, the newer
        connection wins.
        """
        if dialled != link.was_dialled and dialled != (self._hello.node < peer):
            raise StreamBroken("raft.peer.closed", "already connected to this peer")

    # -- Established connections

    def _exchange(self, peer: str, stream: Stream, mask: int) -> None:
        if mask & ~select.EPOLLOUT:  # readable, hung up or failed
            stream.receive()
        self._deliver(peer, stream)

    def _deliver(self, peer: str, stream: Stream) -> None:
        """Queue an event for each frame received from a Raft peer, and flush the connection's pending output."""
        try:
            self._events += [Received(peer, frame) for frame in stream.frames(MAX_MESSAGE_BYTES)]
            if stream.error is not None:
                raise stream.error
            if stream.queued_bytes:
                stream.flush()
            self._watch(stream)
        except StreamBroken as broken:
            self._on_broken(peer, stream, broken)

    def _watch(self, stream: Stream) -> None:
        interest, watched = stream.interest, self._watched.get(stream.fd)
        if watched is None:
            self._epoll.register(stream.fd, interest)
        elif watched != interest:
            self._epoll.modify(stream.fd, interest)
        self._watched[stream.fd] = interest

    # -- Closing connections

    def _on_broken(self, peer: str, stream: Stream, broken: StackdError) -> None:
        """Close a broken connection, and schedule a redial if the peer has an address."""
        if stream.fd not in self._open:
            return
        link = self._drop(peer, stream)
        if link.address is None:
            del self._links[peer]
            return
        if self._clock() - link.opened_at >= self._limits.stable_seconds:
            link.attempts = 0
        self._retry(peer, link, broken)

    def _drop(self, peer: str, stream: Stream) -> PeerLink:
        del self._open[stream.fd]
        self._close(stream)
        link = self._links[peer]
        link.stream = None
        self._events.append(Disconnected(peer))
        return link

    def _abort_handshake(self, pending: PendingConnection, broken: StackdError) -> None:
        """Close a connection whose handshake failed, then schedule a redial or log the rejection."""
        del self._pending[pending.stream.fd]
        self._close(pending.stream)
        link = self._links.get(pending.dialled or pending.name)
        if pending.dialled is not None and link is not None:
            link.dialling = False
            if link.stream is None:
                self._retry(pending.dialled, link, broken)
        elif link is None or link.stream is None:
            self._log_rejection(broken.message, pending.remote_address, pending.name)

    def _remove_peer(self, peer: str, link: PeerLink) -> None:
        """Close all connections to a peer that was removed or whose address changed."""
        for pending in [pending for pending in self._pending.values() if peer in (pending.dialled, pending.name)]:
            del self._pending[pending.stream.fd]
            self._close(pending.stream)
        if link.stream is not None:
            self._drop(peer, link.stream)
        del self._links[peer]

    def _close(self, stream: Stream) -> None:
        if self._watched.pop(stream.fd, None) is not None:
            self._epoll.unregister(stream.fd)
        stream.close()

    def _fail_to_dial(self, peer: str, link: PeerLink, error: StackdError) -> None:
        link.dialling = False
        self._retry(peer, link, error)

    def _retry(self, peer: str, link: PeerLink, error: StackdError) -> None:
        """Schedule another attempt to connect to a Raft peer, with exponential backoff. Log the error unless it repeats the
        last one or came from trying an address other than the peer's recorded one.
        """
        delay = min(self._limits.max_retry_seconds, self._limits.first_retry_seconds * 2.0 ** min(link.attempts, 16))
        link.attempts += 1
        link.next_dial = self._clock() + max(self._min_dial_delay_seconds(peer), delay * (0.5 + self._rng.random() / 2))
        description = f"{error.message} [{error.code}]"
        if description != link.error and link.dialled_address in ("", link.address):
            link.error = description
            log.warning(
                "no connection to Raft peer: peer=%s address=%s code=%s reason=%s",
                peer,
                link.address,
                error.code,
                error.message,
            )

    def _log_rejection(self, why: str, remote_address: str, name: str = "") -> None:
        """Log a rejected inbound connection, once per address and reason."""
        if (remote_address, why) not in self._rejections:
            self._rejections.append((remote_address, why))
            log.warning("rejected a Raft connection: address=%s node=%s reason=%s", remote_address, name, why)

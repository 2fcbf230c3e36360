"""A connection to a Raft peer: length-prefixed frames over TLS on a non-blocking socket.

    frame    length (4 bytes, big-endian)  payload

A stream neither authorizes peers (see `transport.py`) nor keeps timers. Its owner calls it when the socket is ready, and closes
it after `StreamBroken`. A length above the limit breaks the stream before the payload is buffered.

TLS runs on memory BIOs. `ssl.SSLSocket` would make two system calls to read each 16 KiB record and one to write it, and would
wake the peer as often.
"""

from __future__ import annotations

import enum
import os
import select
import socket
import ssl
import sys
from collections import deque
from collections.abc import Mapping
from typing import Any

from stackd.base.errors import Retry, StackdError

READ_BYTES = 1024 * 1024
"""Maximum bytes read from one Raft peer's connection before the other peers get a turn."""

TCP_USER_TIMEOUT_MS = 3000
"""The stream breaks if sent data stays unacknowledged for this long (TCP_USER_TIMEOUT, RFC 5482)."""

_COALESCE_BYTES = 64 * 1024
"""Small frames are coalesced up to this size, so that they share TLS records."""

_ENCRYPT_BATCH_BYTES = 256 * 1024
"""Bytes encrypted before each socket write, so that the peer can decrypt while we keep encrypting."""

_CHUNK_BYTES = 128 * 1024
"""Maximum bytes requested in one `recv` call."""

_LENGTH_BYTES = 4
_TLS_RECORD_BYTES = 16 * 1024


class StreamBroken(StackdError):
    """A connection to a Raft peer has failed and must be closed."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message, retry=Retry.LATER)


class Phase(enum.Enum):
    """The setup phase of a TLS connection to a Raft peer. Phases only move forward."""

    CONNECTING = "connecting"
    HANDSHAKE = "handshake"
    OPEN = "open"


class Stream:
    """A non-blocking TLS connection to a Raft peer that carries length-prefixed messages (frames). `dialled` is True if this
    node opened it; `connected=False` means that the TCP connect is still in progress.
    """

    def __init__(self, raw: socket.socket, context: ssl.SSLContext, *, connected: bool, dialled: bool) -> None:
        _configure_socket(raw)
        self.fd = raw.fileno()
        self.phase = Phase.HANDSHAKE if connected else Phase.CONNECTING
        self.error: StreamBroken | None = None
        self._raw = raw
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=not dialled)
        self._inbox = bytearray()
        self._outbox: deque[bytes] = deque()
        self._outbox_bytes = 0
        self._sending = memoryview(b"")
        """Encrypted data that the socket has not accepted yet."""
        self._waits_to_write = not connected

    @property
    def interest(self) -> int:
        """Return the epoll event mask to wait for on this stream's socket."""
        return select.EPOLLIN | (select.EPOLLOUT if self._waits_to_write else 0)

    @property
    def queued_bytes(self) -> int:
        """Return the number of bytes queued by `send` and not yet written to the socket."""
        return self._outbox_bytes + len(self._sending)

    def certificate(self) -> Mapping[str, Any]:
        """Return the peer's verified certificate, in the format of `ssl.SSLSocket.getpeercert`."""
        return self._tls.getpeercert() or {}

    def advance(self) -> bool:
        """Continue the TCP connect and TLS handshake, and return True once both are complete. Raises StreamBroken."""
        if self.phase is Phase.CONNECTING:
            error = self._raw.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if error:
                raise StreamBroken("raft.peer.unreachable", os.strerror(error))
            self.phase = Phase.HANDSHAKE
        if self.phase is Phase.HANDSHAKE:
            self._handshake()
        return self.phase is Phase.OPEN

    def send(self, payload: bytes) -> None:
        """Queue `payload` as a frame, and write as much as the socket accepts. Raises StreamBroken."""
        self._outbox.append(len(payload).to_bytes(_LENGTH_BYTES))
        self._outbox.append(payload)
        self._outbox_bytes += _LENGTH_BYTES + len(payload)
        if not self._sending:
            self.flush()

    def flush(self) -> None:
        """Write as much queued data as the socket accepts. Raises StreamBroken."""
        try:
            self._write()
            while self.phase is Phase.OPEN and self._outbox and not self._waits_to_write:
                while self._outbox and self._outgoing.pending < _ENCRYPT_BATCH_BYTES:
                    self._tls.write(self._next_plaintext())
                self._write()
        except OSError as exc:
            raise _translate_error(exc) from exc

    def receive(self) -> None:
        """Read and decrypt the data available on a Raft peer's socket, and buffer it for `frames` to split into messages.

        If the connection has ended, store the reason in `error`. Messages received earlier remain available.
        """
        if self.error is not None:
            return
        received = 0
        try:
            self._decrypt_records()  # records may have arrived with the end of the handshake
            while received < READ_BYTES and (size := self._read()):
                received += size
                self._decrypt_records()
                if size < _CHUNK_BYTES:
                    break  # probably drained; otherwise epoll reports the socket again
            if self._outgoing.pending:  # the TLS layer has its own response to send
                self.flush()
        except StreamBroken as error:
            self.error = error
        except OSError as exc:
            self.error = _translate_error(exc)

    def frames(self, limit: int, *, most: int = sys.maxsize) -> list[bytes]:
        """Remove and return the complete frames received so far. Raises StreamBroken if a frame exceeds `limit` bytes."""
        frames: list[bytes] = []
        at, size = 0, len(self._inbox)
        with memoryview(self._inbox) as inbox:  # slicing the bytearray itself would make an extra copy
            while size - at >= _LENGTH_BYTES and len(frames) < most:
                length = int.from_bytes(inbox[at : at + _LENGTH_BYTES])
                if length > limit:
                    raise StreamBroken(
                        "raft.peer.garbage", f"the peer sent a frame of {length} bytes, which exceeds the limit of {limit}"
                    )
                end = at + _LENGTH_BYTES + length
                if end > size:
                    break
                frames.append(bytes(inbox[at + _LENGTH_BYTES : end]))
                at = end
        del self._inbox[:at]
        return frames

    def close(self) -> None:
        """Close the socket without a TLS close_notify exchange, which would require waiting."""
        try:
            self._raw.close()
        except OSError:
            pass

    def _handshake(self) -> None:
        try:
            self._read()
            self._tls.do_handshake()
            self.phase = Phase.OPEN
        except ssl.SSLWantReadError:
            pass
        except OSError as exc:
            self._send_alert()
            raise _translate_error(exc) from exc
        self.flush()

    def _send_alert(self) -> None:
        """Send the pending TLS alert to the peer, ignoring errors."""
        try:
            self._write()
        except OSError:
            pass

    def _read(self) -> int:
        """Feed one chunk from the socket to TLS and return its size. Raises OSError, or StreamBroken at EOF."""
        try:
            data = self._raw.recv(_CHUNK_BYTES)
        except BlockingIOError:
            return 0
        if not data:
            raise StreamBroken("raft.peer.closed", "the peer closed the connection")
        return self._incoming.write(data)

    def _decrypt_records(self) -> None:
        try:
            while self._incoming.pending or self._tls.pending():
                self._inbox += self._tls.read(_TLS_RECORD_BYTES)
        except ssl.SSLWantReadError:
            pass  # the rest of the TLS record has not arrived yet

    def _write(self) -> None:
        """Write encrypted data until the socket would block. Raises OSError."""
        self._waits_to_write = False
        try:
            while self._sending or self._outgoing.pending:
                if not self._sending:
                    self._sending = memoryview(self._outgoing.read())
                self._sending = self._sending[self._raw.send(self._sending) :]
        except BlockingIOError:
            self._waits_to_write = True

    def _next_plaintext(self) -> bytes | bytearray:
        """Dequeue the next data to encrypt: several small frames coalesced, or one large payload without copying."""
        if len(self._outbox[0]) >= _COALESCE_BYTES:
            data: bytes | bytearray = self._outbox.popleft()
        else:
            data = bytearray()
            while self._outbox and len(data) + len(self._outbox[0]) <= _COALESCE_BYTES:
                data += self._outbox.popleft()
        self._outbox_bytes -= len(data)
        return data


def _configure_socket(raw: socket.socket) -> None:
    raw.setblocking(False)
    raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, TCP_USER_TIMEOUT_MS)
    # Connections between followers can be idle for hours, so use TCP keepalive to detect a dead host.
    raw.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 2)
    raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)


def _translate_error(error: OSError) -> StreamBroken:
    if isinstance(error, ssl.SSLCertVerificationError):
        return StreamBroken("raft.peer.untrusted", f"the peer's certificate is not trusted: {error.verify_message}")
    if isinstance(error, ssl.SSLError) and "ALERT" in (error.reason or ""):
        return StreamBroken(
            "raft.peer.refused", f"the peer refused our certificate: {(error.reason or '').lower().replace('_', ' ')}"
        )
    if isinstance(error, (ssl.SSLEOFError, ssl.SSLZeroReturnError)):
        return StreamBroken("raft.peer.closed", "the peer closed the connection")
    if isinstance(error, ssl.SSLError):
        return StreamBroken("raft.peer.garbage", f"the peer sent invalid TLS data: {(error.reason or str(error)).lower()}")
    return StreamBroken("raft.peer.closed", error.strerror or "the connection was lost")

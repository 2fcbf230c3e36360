"""Sans-I/O server-side TLS with support for half-close.

asyncio's TLS closes the whole connection when the client sends close_notify, which loses the response. Here each direction
closes independently, as RFC 8446 (section 6.1) specifies.
"""

from __future__ import annotations

import ssl

_RECORD_BYTES = 16 * 1024


class TlsSession:
    """Server side of a TLS session. `certificate` is the client certificate (DER), available once `receive` has returned
    data.
    """

    def __init__(self, context: ssl.SSLContext) -> None:
        self.certificate = b""
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._is_open = False

    def receive(self, data: bytes) -> tuple[bytes, bool]:
        """Decrypt received data. Return the plaintext and a flag that is True if the client sent close_notify.

        Call `take_outgoing` afterwards, even after an error. Raises ssl.SSLError.
        """
        self._incoming.write(data)
        pieces: list[bytes] = []
        try:
            if not self._is_open:
                self._tls.do_handshake()
                self._is_open = True
                self.certificate = self._tls.getpeercert(binary_form=True) or b""
            while piece := self._tls.read(_RECORD_BYTES):
                pieces.append(piece)
        except ssl.SSLWantReadError:
            return b"".join(pieces), False
        except ssl.SSLZeroReturnError:
            pass
        return b"".join(pieces), True

    def send(self, data: bytes) -> None:
        """Encrypt `data` and buffer the TLS records, which the caller collects with `take_outgoing` and writes to the
        socket.
        """
        self._tls.write(data)

    def end(self) -> None:
        """Queue a TLS close_notify alert."""
        try:
            self._tls.unwrap()
        except ssl.SSLError:
            pass  # close_notify is queued; the client's may arrive later

    def take_outgoing(self) -> bytes:
        return self._outgoing.read()

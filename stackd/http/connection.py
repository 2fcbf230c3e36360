"""Sans-I/O HTTP/1.1 state of one server connection, built on h11.

Each request gets its own `h11.Connection`, created once its head is complete. An idle connection therefore uses almost no
memory, and a handler that hijacks the connection gets exactly the unread bytes.
"""

from __future__ import annotations

import re
from http import HTTPStatus

import h11

from stackd.http.messages import HttpError, RequestHead, Response

_HEAD_END = re.compile(rb"\n\r?\n")
_HOST = re.compile(rb"\nhost:", re.IGNORECASE)
_AUTHORITY = re.compile(r"^https?://[^/?]*", re.IGNORECASE)
"""Scheme and host of an absolute-form request target, as sent to proxies (RFC 9112, section 3.2.2)."""

_MIN_FIRST_BYTE = 0x21
"""Lowest valid first byte of an HTTP request. Lower values indicate TLS or an unknown protocol."""

_BODILESS = (204, 304)


class HttpConnection:
    """Parser and serializer for the requests and responses of one connection.

    For each request, call `receive` until `head` returns it, read its `body`, `begin` the response, then call
    `start_next_request`.
    """

    def __init__(self, head_bytes: int) -> None:
        self._head_bytes = head_bytes
        self._unread = bytearray()
        self._searched = 0
        """Offset up to which the buffer is known not to contain the end of a request head."""
        self._current: h11.Connection | None = None
        self.has_body = True
        """True if the response body is sent; False for HEAD requests."""

    @property
    def _http(self) -> h11.Connection:
        """Return the h11 parser of the current HTTP request. Create one if needed, so that an error response can be sent even
        if no request could be parsed.
        """
        if self._current is None:
            self._current = h11.Connection(h11.SERVER)
        return self._current

    def receive(self, data: bytes) -> None:
        """Buffer data from the client. Empty data signals EOF."""
        if self._current is None:
            self._unread += data
        else:
            self._current.receive_data(data)

    def head(self) -> RequestHead | None:
        """Return the next request head, or None if it is incomplete. Raises HttpError: 400, or 431 if the head is too long."""
        self.has_body = True
        if not self._searched:
            self._unread = self._unread.lstrip(b"\r\n")  # RFC 9112, section 2.2
        end = _HEAD_END.search(self._unread, self._searched)
        size = end.end() if end else len(self._unread)
        if size > self._head_bytes:
            raise HttpError(431, f"request headers exceed {self._head_bytes} bytes")
        if self._unread and self._unread[0] < _MIN_FIRST_BYTE:
            raise HttpError(400, "not an HTTP request")
        if end is None:
            self._searched = max(0, size - 2)
            return None
        raw, rest = bytes(self._unread[:size]), bytes(self._unread[size:])
        self._unread, self._searched = bytearray(), 0
        self._http.receive_data(_with_host(raw) + rest)
        request = self._next()
        assert isinstance(request, h11.Request)
        self.has_body = request.method != b"HEAD"
        return _build_head(request, raw)

    def body(self) -> bytes | None:
        """Return the next chunk of the request body: b"" at the end, or None if more data is needed. Raises HttpError(400)."""
        while self._http.their_state in (h11.SEND_BODY, h11.ERROR):
            event = self._next()
            if event is h11.NEED_DATA:
                return None
            if isinstance(event, h11.Data) and event.data:
                return bytes(event.data)
        return b""

    def continue_response(self) -> bytes:
        """Return a `100 Continue` response if the client is waiting for one (`Expect: 100-continue`), else b""."""
        if not self._http.they_are_waiting_for_100_continue:
            return b""
        return self._send(h11.InformationalResponse(status_code=100, headers=[], reason=b"Continue"))

    def unread(self) -> bytes:
        """Return the received bytes that have not been parsed yet."""
        data: bytes = self._http.trailing_data[0]
        return data

    def begin(self, response: Response, *, is_last: bool = False) -> bytes:
        """Serialize an HTTP response to bytes. If the body is a generator, serialize only the status line and headers.

        Adds `Connection: close` if `is_last` is set or the request was not fully read. Raises ValueError for invalid headers;
        the caller can then send a different response.
        """
        headers = dict(response.headers)
        if is_last or not self._discard_buffered_body():
            headers["Connection"] = "close"
        body = response.body if isinstance(response.body, bytes) else None
        if body is not None and response.status not in _BODILESS:
            headers["Content-Length"] = str(len(body))
        data = self._send(_build_h11_response(response.status, headers))
        return data if body is None else data + self.encode_chunk(body) + self.end()

    def encode_chunk(self, data: bytes) -> bytes:
        """Serialize one chunk of the response body."""
        return self._send(h11.Data(data=data)) if data and self.has_body else b""

    def end(self) -> bytes:
        """Return the bytes that terminate the response body."""
        return self._send(h11.EndOfMessage())

    def start_next_request(self) -> bool:
        """Prepare for the next request after a response. Return False if the connection cannot be reused."""
        if not (self._http.our_state is self._http.their_state is h11.DONE):
            return False
        self._unread, self._current = bytearray(self.unread()), None
        return True

    def _discard_buffered_body(self) -> bool:
        try:
            while chunk := self.body():
                pass
        except HttpError:
            return False
        return chunk is not None

    def _send(self, event: h11.InformationalResponse | h11.Response | h11.Data | h11.EndOfMessage) -> bytes:
        data: bytes = self._http.send(event)
        return data

    def _next(self) -> object:
        try:
            return self._http.next_event()
        except h11.RemoteProtocolError as exc:
            raise HttpError(exc.error_status_hint, str(exc)) from exc


def _with_host(head: bytes) -> bytes:
    """Add an empty `Host` header if there is none. Load balancer health checks omit it, and h11 rejects such requests."""
    if _HOST.search(head):
        return head
    line, _, rest = head.partition(b"\n")
    return line + b"\nHost:\r\n" + rest


def _build_head(request: h11.Request, raw: bytes) -> RequestHead:
    path, _, query = _AUTHORITY.sub("", request.target.decode("ascii")).partition("?")
    headers: dict[str, str] = {}
    for key, content in request.headers:
        name, value = key.decode("ascii"), content.decode("latin-1")
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    return RequestHead(method=request.method.decode("ascii"), path=path, query=query, headers=headers, raw=raw)


def _build_h11_response(status: int, headers: dict[str, str]) -> h11.Response:
    lines = [(name.encode("ascii"), value.encode("latin-1")) for name, value in headers.items()]
    try:
        return h11.Response(status_code=status, headers=lines, reason=HTTPStatus(status).phrase.encode())
    except h11.LocalProtocolError as exc:
        raise ValueError(str(exc)) from exc

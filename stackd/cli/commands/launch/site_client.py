"""Requests a site's pages from one address of the cluster, within limits of time and size."""

from __future__ import annotations

import http.client
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from urllib.parse import urlsplit

from stackd.base.own_requests import OWN_USER_AGENT
from stackd.launch.site_pages import Page, follow_redirects, visit

MAX_PAGE_BYTES = 8 * 1024 * 1024
REQUEST_ERRORS = (OSError, http.client.HTTPException)

_REQUEST_SECONDS = 15
_LOOK_SECONDS = 30


class ErrorPage(http.client.HTTPException):
    """The site was reached, and has answered with a server error."""


@dataclass(frozen=True, slots=True)
class SiteClient:
    address: str
    tls: ssl.SSLContext
    connect: Callable[[tuple[str, int], float], socket.socket] = socket.create_connection

    def status_of(self, url: str) -> int:
        """Return the status of a page after its redirects. Raises one of REQUEST_ERRORS if it doesn't work."""
        first, *later = follow_redirects(url, self._read_head)
        parts = urlsplit(url)
        if first.location == parts._replace(path=parts.path or "/").geturl():
            raise http.client.HTTPException("it redirects to itself; let the application trust X-Forwarded-Proto")
        last = later[-1] if later else first
        if last.status >= http.client.INTERNAL_SERVER_ERROR:
            raise ErrorPage(f"status {last.status} at {urlsplit(last.url).path}" if later else f"status {last.status}")
        return last.status

    def _read_head(self, url: str) -> Page:
        with self._request(url, _REQUEST_SECONDS) as response:
            return Page(url, location=response.getheader("Location", ""), status=response.status)

    def look_at(self, url: str, seconds: float = _LOOK_SECONDS) -> tuple[list[Page], list[str]]:
        """Return a site's pages, and the URLs of those that couldn't be read to their end."""
        deadline = time.monotonic() + seconds
        unread = []

        def fetch(target: str) -> Page:
            end = min(deadline, time.monotonic() + _REQUEST_SECONDS)
            data = b""
            try:
                with self._request(target, end - time.monotonic()) as response:
                    # The socket's own timeout would never end a stream of events.
                    while time.monotonic() < end and (chunk := response.read1(MAX_PAGE_BYTES - len(data))):
                        data += chunk
            except REQUEST_ERRORS:
                unread.append(target)
                return Page(target)
            is_cut = len(data) == MAX_PAGE_BYTES or time.monotonic() >= end
            if is_cut or response.getheader("Content-Encoding", "identity") != "identity":
                unread.append(target)
            text = data.decode("utf-8-sig", errors="replace")
            return Page(target, text, response.getheader("Server", ""), response.getheader("Location", ""), response.status)

        return list(visit(url, fetch)), unread

    @contextmanager
    def _request(self, url: str, seconds: float) -> Iterator[http.client.HTTPResponse]:
        if seconds <= 0:
            raise TimeoutError("timed out")
        parts = urlsplit(url)
        is_secure = parts.scheme == "https"
        port = parts.port or (http.client.HTTPS_PORT if is_secure else http.client.HTTP_PORT)
        target = f"{parts.path or '/'}?{parts.query}".removesuffix("?")
        headers = {"Host": parts.netloc, "User-Agent": OWN_USER_AGENT, "Accept": "text/html,*/*"}
        with closing(http.client.HTTPConnection(self.address, port, timeout=seconds)) as connection:
            connection.sock = self.connect((self.address, port), seconds)
            if is_secure:
                connection.sock = self.tls.wrap_socket(connection.sock, server_hostname=parts.hostname)
            connection.request("GET", target, headers=headers)
            with connection.getresponse() as response:
                yield response

"""The demo's HTTP client. Each request has its own connection, and is never retried."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException

from stackd.base.errors import StackdError
from stackd.util.threads import run_detached

REQUEST_SECONDS = 10.0
PAUSE_SECONDS = 0.02


@dataclass(slots=True)
class Tally:
    """The number of requests by page and by error, and the latest page."""

    pages: Counter[str] = field(default_factory=Counter)
    failures: Counter[str] = field(default_factory=Counter)
    latest: str = ""

    def request(self, port: int, timeout_seconds: float = REQUEST_SECONDS) -> None:
        """Send one request to localhost, and count its result."""
        try:
            with closing(HTTPConnection("127.0.0.1", port, timeout=timeout_seconds)) as connection:
                connection.request("GET", "/")
                response = connection.getresponse()
                page = response.read().decode(errors="replace").strip()
        except (OSError, HTTPException) as error:
            self.failures[str(error)] += 1
            return
        if response.status == HTTPStatus.OK and page:
            self.pages[page] += 1
            self.latest = page
        else:
            self.failures[f"status {response.status} with {len(page)} characters"] += 1

    def describe(self) -> str:
        pages = ", ".join(f'{number} x "{page}"' for page, number in self.pages.items())
        return f"{self.pages.total() + self.failures.total()} requests, {self.failures.total()} failed: {pages}"

    def check(self, page: str) -> None:
        """Raise StackdError unless every request has succeeded, and the last one returned `page`."""
        if self.failures:
            raise StackdError("demo.failed", f"requests to the shop failed: {'; '.join(self.failures)}")
        if self.latest != page:
            raise StackdError("demo.failed", f'the shop responds with "{self.latest}" instead of "{page}"')


@contextmanager
def steady_requests(port: int) -> Iterator[Tally]:
    """Send requests throughout the block, and one after it."""
    tally, ended = Tally(), threading.Event()

    def send() -> None:
        while not ended.wait(PAUSE_SECONDS):
            tally.request(port)

    sender = run_detached(send, "requests")
    try:
        yield tally
    finally:
        ended.set()
    sender.result()
    tally.request(port)

"""Visitors of a site. They arrive at a fixed rate, so a request that is held doesn't delay or hide the next ones."""

from __future__ import annotations

import contextlib
import http.client
import math
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from tests.support.hosts.dockerd import wait_until
from tests.support.hosts.namespaces import Host

SITE = "shop.test"
PAGE = "hello"
PER_SECOND = 20
PATIENCE_SECONDS = 30


class Visit(NamedTuple):
    sent: float
    ended: float
    is_served: bool


def longest_wait(visits: list[Visit]) -> float:
    """Return the longest time from a request until its response or, if it failed, until that of a later request."""
    longest, next_response = 0.0, math.inf
    for visit in sorted(visits, reverse=True):
        if visit.is_served:
            next_response = min(next_response, visit.ended)
        longest = max(longest, (visit.ended if visit.is_served else next_response) - visit.sent)
    return longest


@contextlib.contextmanager
def visitors(host: Host, port: int) -> Iterator[list[Visit]]:
    """Wait until the site responds. Then send requests during the block, and after it until a new one is served."""
    visits: list[Visit] = []
    over = threading.Event()

    def arrive() -> None:
        with ThreadPoolExecutor(PER_SECOND * PATIENCE_SECONDS) as pool:
            while not over.wait(1 / PER_SECOND):
                pool.submit(lambda: visits.append(_visit(host, port)))

    host.call(lambda: wait_until(lambda: _visit(host, port).is_served, PATIENCE_SECONDS, "the site does not respond"))
    thread = threading.Thread(target=arrive)
    host.call(thread.start)
    try:
        yield visits
        end = time.monotonic()
        wait_until(lambda: any(one.is_served and one.sent > end for one in visits), PATIENCE_SECONDS, "the site stays down")
    finally:
        over.set()
        thread.join()


def _visit(host: Host, port: int) -> Visit:
    sent, is_served = time.monotonic(), False
    connection = http.client.HTTPConnection(host.address, port, timeout=PATIENCE_SECONDS)
    with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
        connection.request("GET", "/", headers={"Host": SITE})
        is_served = connection.getresponse().read().strip() == PAGE.encode()
    return Visit(sent, time.monotonic(), is_served)

"""Visitors of a site. They arrive at a fixed rate, so a request that is held doesn't delay or hide the next ones."""

from __future__ import annotations

import contextlib
import http.client
import math
import re
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from tests.support.hosts.dockerd import wait_until
from tests.support.hosts.namespaces import Host

SITE = "shop.test"
PATIENCE_SECONDS = 30
ROUND_TRIP_SECONDS = 0.05


class Visit(NamedTuple):
    """One request. `version` is the release that has answered it, or "" if it has failed."""

    sent: float
    ended: float
    version: str

    @property
    def is_served(self) -> bool:
        return bool(self.version)


class Site(NamedTuple):
    """A web site whose page says `Version NUMBER`, and the rate of its visitors.

    With `has_script`, a visit is a page view: it also loads the script that only the page's version has.
    """

    host: Host
    port: int
    per_second: int = 20
    has_script: bool = False

    def visit(self) -> Visit:
        """Visit the site once. The calling thread must be in the host's network namespace."""
        sent = time.monotonic()
        version = self._get_version("/")
        if version and self.has_script:
            time.sleep(ROUND_TRIP_SECONDS)
            version = self._get_version(f"/app-{version}.js")
        return Visit(sent, time.monotonic(), version)

    def _get_version(self, path: str) -> str:
        connection = http.client.HTTPConnection(self.host.address, self.port, timeout=PATIENCE_SECONDS)
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", path, headers={"Host": SITE})
            response = connection.getresponse()
            if response.status == http.client.OK and (found := re.search(r"Version (\d+)", response.read().decode())):
                return found[1]
        return ""

    def wait_until_served(self) -> None:
        self.host.call(lambda: wait_until(lambda: self.visit().is_served, PATIENCE_SECONDS, "the site does not respond"))


def longest_wait(visits: list[Visit]) -> float:
    """Return the longest time from a request until its response or, if it failed, until that of a later request."""
    longest, next_response = 0.0, math.inf
    for visit in sorted(visits, reverse=True):
        if visit.is_served:
            next_response = min(next_response, visit.ended)
        longest = max(longest, (visit.ended if visit.is_served else next_response) - visit.sent)
    return longest


def first_response(visits: list[Visit], version: str) -> float:
    """Return the time of a version's first response, or infinity."""
    return min((visit.ended for visit in visits if visit.version == version), default=math.inf)


@contextlib.contextmanager
def visitors(site: Site) -> Iterator[list[Visit]]:
    """Send requests during the block, and after it until a new one is served."""
    visits: list[Visit] = []
    over = threading.Event()

    def arrive() -> None:
        with ThreadPoolExecutor(site.per_second * PATIENCE_SECONDS) as pool:
            while not over.wait(1 / site.per_second):
                pool.submit(lambda: visits.append(site.visit()))

    thread = threading.Thread(target=arrive)
    site.host.call(thread.start)
    try:
        yield visits
        end = time.monotonic()
        wait_until(
            lambda: any(visit.is_served and visit.sent > end for visit in visits), PATIENCE_SECONDS, "the site stays down"
        )
    finally:
        over.set()
        thread.join()

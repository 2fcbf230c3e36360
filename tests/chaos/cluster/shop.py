"""An application for chaos runs, and its clients: each request goes through an entry node and a web task to a database."""

from __future__ import annotations

import contextlib
import http.client
import itertools
import threading
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from tests.chaos.cluster.recorder import Recorder, Violation
from tests.support.hosts.cluster import ClusterNode
from tests.support.hosts.namespaces import Host

HOST_NAME = "shop.test"
PUBLISHED_PORT = 8080
CLIENT_TIMEOUT_SECONDS = 5.0
REQUEST_INTERVAL_SECONDS = 0.5

STACK_FILE = """\
name: shop
x-stackd: {{executor: process}}
services:
  web:
    image: busybox
    command: [sh, -c, "busybox httpd -f -p 8000 -h {place} & trap 'sleep 1; exit' TERM; wait"]
    volumes: ["{place}:{place}:ro"]
    ports: ["{port}:8000"]
    healthcheck: {{test: [CMD, busybox, wget, -qO-, "http://127.0.0.1:8000/shop.yaml"], interval: 2s}}
    deploy: {{replicas: 5, update_config: {{monitor: 1s}}}}
    x-stackd: {{route: [{{host: {host}, port: 8000, tls: "off"}}]}}
  db:
    image: busybox
    command: [sh, -c, "echo started >> /mnt/starts; exec busybox httpd -f -p 8000 -h {place}"]
    volumes: ["data:/mnt", "{place}:{place}:ro"]
    deploy: {{update_config: {{monitor: 1s}}, placement: {{constraints: ["node.hostname == {node}"]}}}}
volumes:
  data: {{}}
"""

PROGRAMS = {
    "order": 'busybox wget -qO- "http://db:8000/cgi-bin/insert?$QUERY_STRING" 2>&1',
    "insert": 'echo "$QUERY_STRING" >> /mnt/rows && echo stored',
}
"""The CGI programs of the web tasks and of the database. Each order looks up the database and opens a new connection."""


class Shop:
    """The application's files, and what its clients have been told."""

    def __init__(self, place: Path, database_node: ClusterNode, recorder: Recorder) -> None:
        self.file = place / "shop.yaml"
        self.acknowledged: list[str] = []
        self._failures: list[str] = []
        self._rows = itertools.count()
        self._recorder = recorder
        self._volume = database_node.data / "process/volumes/shop_data/_data"
        (place / "cgi-bin").mkdir(parents=True)
        self.file.write_text(STACK_FILE.format(place=place, port=PUBLISHED_PORT, host=HOST_NAME, node=database_node.name))
        for name, line in PROGRAMS.items():
            (place / "cgi-bin" / name).write_text(f"#!/bin/sh\nprintf 'Content-Type: text/plain\\r\\n\\r\\n'\n{line}\n")
            (place / "cgi-bin" / name).chmod(0o755)

    def order(self, address: str) -> str:
        """Write one row, without a retry. Return the error, or "" if the row was acknowledged."""
        row = str(next(self._rows))
        try:
            with contextlib.closing(http.client.HTTPConnection(address, timeout=CLIENT_TIMEOUT_SECONDS)) as connection:
                connection.request("GET", f"/cgi-bin/order?{row}", headers={"Host": HOST_NAME})
                response = connection.getresponse()
                if (body := response.read()) != b"stored\n":
                    return f"{response.status} {body[:100]!r}"
        except (OSError, http.client.HTTPException) as error:
            return repr(error)
        self.acknowledged.append(row)
        return ""

    @contextlib.contextmanager
    def clients(self, host: Host, addresses: Sequence[str]) -> Iterator[None]:
        """Keep ordering from `host` at each of the addresses for the duration of the block."""
        over = threading.Event()

        def keep_ordering(address: str) -> None:
            while not over.wait(REQUEST_INTERVAL_SECONDS):
                if error := host.call(partial(self.order, address)):
                    self._failures.append(f"{address}: {error}")
                    self._recorder.log(f"request to {address} failed: {error}")

        threads = [threading.Thread(target=keep_ordering, args=(address,)) for address in addresses]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            over.set()
            for thread in threads:
                thread.join()

    def check(self) -> None:
        """Raise Violation if the database was restarted or lost a row, or if a request has failed."""
        if (starts := len((self._volume / "starts").read_text().split())) != 1:
            raise Violation(f"the database was started {starts} times")
        if lost := set(self.acknowledged) - set((self._volume / "rows").read_text().split()):
            raise Violation(f"the database lost {len(lost)} acknowledged rows")
        if self._failures:
            raise Violation(f"{len(self._failures)} requests failed, the first at {self._failures[0]}")

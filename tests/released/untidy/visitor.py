"""The client that judges an application. It has a host of its own, and never asks stackd anything."""

import itertools
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException
from typing import NamedTuple
from urllib.parse import urlsplit

from tests.released.untidy.compare import REQUESTS_PER_SECOND

TIMEOUT_SECONDS = 40
"""Longer than the 30 seconds for which stackd holds a request, so that a held one counts as slow and not as failed."""

WORKING_REQUESTS = 9
"""The requests in a row that must succeed before a site counts as working: three of each kind."""

LISTINGS = 10
"""Replicas may have different files. With this many listings, each of two replicas all but certainly answers one."""

_PATHS = ("/", "/rows", "/uploads")


class Request(NamedTuple):
    """A finished request. `at` counts from the start of its step, and `error` is empty if it succeeded."""

    at: float
    path: str
    seconds: float
    error: str


class RequestFailed(Exception):
    pass


class Visitor:
    """Visits `url` at `address` from `host`, and remembers each row and upload that the site has confirmed."""

    def __init__(self, host, address, url):
        self._host = host
        self.address = address
        self.timeout_seconds = TIMEOUT_SECONDS
        self._url = urlsplit(url)
        self.port = self._url.port or socket.getservbyname(self._url.scheme)
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.check_hostname = False  # the certificate is from the cluster's own CA
        self._tls.verify_mode = ssl.CERT_NONE
        self._numbers = itertools.count()
        self._confirmed = []

    @contextmanager
    def visiting(self, step, over, paths=_PATHS):
        """Send requests at a fixed rate during the block. Yield a list, which has all of them once the block has ended.

        As real visitors do, they arrive whether or not earlier ones are still waiting, and none is repeated. The end of the
        block sets the event `over`, which stops all visitors that share it at the same moment.
        """
        requests = []
        began = time.monotonic()
        sent = []

        def visit(path):
            at = time.monotonic()
            error = self._visit(path, step)
            requests.append(Request(at - began, path, time.monotonic() - at, error))

        def send(pool):
            for number, path in enumerate(itertools.cycle(paths)):
                if over.wait(began + number / REQUESTS_PER_SECOND - time.monotonic()):
                    return
                sent.append(pool.submit(visit, path))

        with ThreadPoolExecutor(TIMEOUT_SECONDS * REQUESTS_PER_SECOND) as pool:
            sender = pool.submit(send, pool)
            try:
                yield requests
            finally:
                over.set()
                sender.result()
        for future in sent:
            future.result()

    def is_working(self, step, paths=_PATHS):
        return not any(self._visit(path, step) for path in itertools.islice(itertools.cycle(paths), WORKING_REQUESTS))

    def sees(self, line):
        try:
            return line in self._request("/about").splitlines()
        except RequestFailed:
            return False

    def find_losses(self, path):
        """Return the steps in which the site confirmed something at `path` that it now lacks. Raises RequestFailed."""
        confirmed = [(step, name) for where, step, name in self._confirmed if where == path]
        listings = [set(self._request(path).splitlines()) for _ in range(LISTINGS)]
        kept = set.intersection(*listings)
        return frozenset(step for step, name in confirmed if name not in kept)

    def uploads_before(self, step):
        return {name for path, when, name in self._confirmed if path == "/uploads" and when != step}

    def can_connect(self, address, port):
        with self._host.call(socket.socket) as connection:
            connection.settimeout(2)
            return connection.connect_ex((address, port)) == 0

    def _visit(self, path, step):
        """Request the page, or store a row or an upload. Return the error, or "" after a success."""
        name = None if path == "/" else f"item-{next(self._numbers)}"
        try:
            text = self._request(path, name)
        except RequestFailed as error:
            return str(error)
        if text != (name or "shop"):
            return "wrong answer"
        if name:
            self._confirmed.append((path, step, name))
        return ""

    def _request(self, path, body=None):
        with closing(HTTPConnection(self._url.netloc)) as connection:
            connection.sock = self._host.call(socket.socket)
            try:
                connection.sock.settimeout(self.timeout_seconds)
                connection.sock.connect((self.address, self.port))
                if self._url.scheme == "https":
                    connection.sock = self._tls.wrap_socket(connection.sock, server_hostname=self._url.hostname)
                connection.request("POST" if body else "GET", path, body and body.encode())
                response = connection.getresponse()
                text = response.read().decode()
            except (OSError, HTTPException) as error:
                raise RequestFailed(type(error).__name__) from error
        if response.status != 200:
            raise RequestFailed(f"status {response.status}")
        return text

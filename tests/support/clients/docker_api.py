"""A plain client for Docker's API on a Unix socket, which shows responses exactly as they are."""

from __future__ import annotations

import http.client
import json
import socket
from contextlib import closing
from typing import Any, NamedTuple
from urllib.parse import urlencode

TIMEOUT_SECONDS = 60.0


class Answer(NamedTuple):
    """An HTTP response. `body` is decoded if it is one JSON value, and bytes otherwise."""

    status: int
    body: Any
    headers: dict[str, str]


class ApiClient:
    """Sends requests to the socket at `path`, in the API version that `prefix` selects."""

    def __init__(self, path, prefix="/v1.41"):
        self.path = path
        self.prefix = prefix

    def request(self, method, path, /, body=None, *, headers=None, **query):
        """Send a request. A `body` that isn't bytes, and a query value that is a dict, are encoded as JSON."""
        parameters = urlencode({name: json.dumps(value) if isinstance(value, dict) else value for name, value in query.items()})
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        with closing(http.client.HTTPConnection("docker")) as connection:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(TIMEOUT_SECONDS)
            connection.sock.connect(str(self.path))
            target = f"{'' if path.startswith('/v1.') else self.prefix}{path}?{parameters}"
            connection.request(method, target, data, {"Content-Type": "application/json", **(headers or {})})
            response = connection.getresponse()
            content = response.read()
        try:
            return Answer(response.status, json.loads(content), dict(response.headers))
        except ValueError:
            return Answer(response.status, content, dict(response.headers))

    def get(self, path, **query):
        """Return the body of a GET request that must succeed."""
        return self.done("GET", path, **query)

    def done(self, method, path, body=None, **query):
        """Return the body of a request that must succeed."""
        answer = self.request(method, path, body, **query)
        assert answer.status < 400, f"{method} {path}: {answer.status} {answer.body}"
        return answer.body

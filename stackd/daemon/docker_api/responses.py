"""HTTP responses in Docker's format, and the size limit for requests."""

from __future__ import annotations

import msgspec

from stackd.api.control.docker_api import DockerResponse
from stackd.docker_api.errors import error_body
from stackd.http.messages import HttpError, Response

BODY_BYTES = 4 * 1024 * 1024
"""Maximum body size of a cluster request. It fits the largest config or secret in base64, with a margin."""

JSON = {"Content-Type": "application/json"}
"""JSON content type without parameters. With any suffix, the Docker CLI prints an error's raw body."""


def json_response(value: object, status: int = 200) -> Response:
    return Response(status, msgspec.json.encode(value) + b"\n", JSON)


def response_of(response: DockerResponse) -> Response:
    """Convert the leader's Docker API response to an HTTP response."""
    return Response(response.status, response.body, JSON if response.body else {})


def error_response(error: HttpError) -> Response:
    return Response(error.status, error_body(error), {**JSON, **error.headers})

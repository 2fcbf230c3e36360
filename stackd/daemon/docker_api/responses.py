"""HTTP responses in Docker's format, and the size limit for requests."""

from __future__ import annotations

import msgspec

from stackd.api.control.docker_api import DockerResponse
from stackd.docker_api.errors import error_body
from stackd.http.messages import HttpError, Response

BODY_BYTES = 4 * 1024 * 1024
"""Maximum body size of a Docker API request that stackd handles itself. It fits the largest config or secret in base64, with a
margin.
"""

JSON = {"Content-Type": "application/json"}
"""The Content-Type header of JSON responses. It has no parameter such as a charset, because the Docker CLI would then print an
error's raw JSON instead of its message.
"""


def json_response(value: object, status: int = 200) -> Response:
    return Response(status, msgspec.json.encode(value) + b"\n", JSON)


def response_of(response: DockerResponse) -> Response:
    """Convert the leader's Docker API response to an HTTP response."""
    return Response(response.status, response.body, JSON if response.body else {})


def error_response(error: HttpError) -> Response:
    return Response(error.status, error_body(error), {**JSON, **error.headers})

"""Answers in the form that Docker's clients read, and how much they may ask."""

from __future__ import annotations

import msgspec

from stackd.api.control.docker_api import DockerAnswer
from stackd.docker_api.errors import error_body
from stackd.http.messages import HttpError, Response

BODY_BYTES = 4 * 1024 * 1024
"""Of a request about the cluster: the largest config or secret, in base64, with room to spare."""

JSON = {"Content-Type": "application/json"}
"""With anything behind it Docker's command shows the text of an error as it came."""


def json_response(value: object, status: int = 200) -> Response:
    return Response(status, msgspec.json.encode(value) + b"\n", JSON)


def response_of(answer: DockerAnswer) -> Response:
    """What the manager that leads has said."""
    return Response(answer.status, answer.body, JSON if answer.body else {})


def refusal(error: HttpError) -> Response:
    return Response(error.status, error_body(error), {**JSON, **error.headers})

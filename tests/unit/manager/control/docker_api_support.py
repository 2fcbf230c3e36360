"""Helpers that `test_docker_api.py` shares with other tests."""

from __future__ import annotations

import json
from typing import Any

from stackd.api.control.docker_api import READ_DOCKER, WRITE_DOCKER, DockerRequest
from stackd.base.errors import StackdError
from stackd.docker_api.errors import http_error
from tests.support.builders.live_manager import ANN, NODE, LiveManager


async def docker_request(
    live: LiveManager, method: str, path: str, payload: Any = None, node: str = NODE, **query: str
) -> tuple[int, Any]:
    call = READ_DOCKER if method == "GET" else WRITE_DOCKER
    body = json.dumps(payload).encode() if payload is not None else b""
    request = DockerRequest(method=method, path=tuple(path.split("/")), query=query, body=body, node=node)
    try:
        answer = await live.calls.call(call, request, ANN)
    except StackdError as error:
        return http_error(error).status, {"message": http_error(error).text}
    return answer.status, json.loads(answer.body or b"null")

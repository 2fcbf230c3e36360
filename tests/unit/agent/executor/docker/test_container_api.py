"""Container requests are proxied to the Docker API, with data flowing in both directions."""

from __future__ import annotations

import asyncio
from pathlib import Path

from stackd.agent.executor.docker.engine.container_api import ContainerResponse
from stackd.api.agent.task_request import TaskResponseHead, read_request
from stackd.http.messages import Hijack, Request, Response
from stackd.http.server import serve_unix
from stackd.http.stream import Stream
from tests.support.contracts.task_access_contract import read_response

STAT = {"X-Docker-Container-Path-Stat": "e30="}


async def engine(request: Request) -> Response | Hijack:
    head = request.head
    match head.method, head.path:
        case "GET", "/containers/c1/archive":
            assert head.parameters == {"path": "/a b"}
            return Response(200, b"files" * 100_000, {"Content-Type": "application/x-tar", "X-Other": "x", **STAT})
        case "PUT", "/containers/c1/archive":
            return Response(200, b"%d" % len(await request.body(10_000_000)))
        case "POST", "/containers/c1/attach":

            async def carry(stream: Stream) -> None:
                await stream.write(b"HTTP/1.1 101 UPGRADED\r\nContent-Type: application/vnd.docker.raw-stream\r\n\r\nready ")
                while data := await stream.read():
                    await stream.write(data.upper())

            return Hijack(carry)
    return Response(404, b'{"message":"no such thing"}', {"Content-Type": "application/json"})


def send_requests(folder: Path, *texts: str, given: bytes = b"") -> list[tuple[TaskResponseHead, bytes]]:
    async def main() -> list[tuple[TaskResponseHead, bytes]]:
        async with serve_unix(folder / "engine", engine):
            address = f"unix://{folder}/engine"
            return [
                await read_response(await ContainerResponse.begin(address, "c1", read_request(text)), given) for text in texts
            ]

    return asyncio.run(main())


def test_container_request_returns_dockers_status_selected_headers_and_whole_body(tmp_path: Path) -> None:
    files, missing = send_requests(tmp_path, "GET archive?path=%2Fa+b", "GET top")
    assert files == (TaskResponseHead(status=200, headers={"Content-Type": "application/x-tar", **STAT}), b"files" * 100_000)
    assert missing == (
        TaskResponseHead(status=404, headers={"Content-Type": "application/json"}),
        b'{"message":"no such thing"}',
    )


def test_container_request_forwards_uploads_and_attached_stdin_to_docker(tmp_path: Path) -> None:
    given = b"abc" * 300_000
    written, attached = send_requests(tmp_path, "PUT archive?path=/", "POST attach?stdin=1&stream=1", given=given)
    assert written == (TaskResponseHead(status=200), b"900000")
    assert attached[1] == b"ready " + given.upper()

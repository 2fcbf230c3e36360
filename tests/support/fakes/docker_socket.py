"""A harness that runs the real Docker CLI against an in-process manager, backed by a fake Docker Engine."""

from __future__ import annotations

import asyncio
import json
import os
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from stackd.base.time import MILLISECOND, Duration
from stackd.daemon.docker_api.router import DockerApi
from stackd.daemon.roles.base import ALONE
from stackd.http.messages import Hijack, Request, Response
from stackd.http.server import serve_unix
from stackd.http.stream import Stream
from stackd.spec.stack import ContainerSpec, ServiceSettings, ServiceSpec, StackSpec, TaskSpec, UpdateConfig
from tests.support.builders.live_manager import ANN, NODE, LiveManager
from tests.support.hosts.node import CommandResult

SECONDS = 30.0
"""Timeout for any Docker command in these tests."""

_SHORT_MONITOR = ServiceSettings(update=UpdateConfig(monitor_ns=Duration(MILLISECOND)))
SHOP = StackSpec(
    name="shop",
    services=(ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="a:1")), settings=_SHORT_MONITOR),),
)
"""A stack with one task. It converges at once, because these tests run in real time."""


class FakeDockerEngine:
    """A fake Docker Engine for the few requests that these tests make. `heads` records the received request heads. `api` and
    `oldest` are its newest and oldest API versions.
    """

    def __init__(self, api: str = "1.41", oldest: str = "1.12") -> None:
        self.api, self.oldest = api, oldest
        self.heads: list[bytes] = []
        self.open = 0
        """Number of open hijacked connections."""

    async def handle(self, request: Request) -> Response | Hijack:
        self.heads.append(request.head.raw)
        path = (
            "/" + request.head.path.partition("/v1.")[2].partition("/")[2] if "/v1." in request.head.path else request.head.path
        )
        match path:
            case "/version":
                return _json({"Version": "20.10", "ApiVersion": self.api, "MinAPIVersion": self.oldest, "Components": []})
            case "/info":
                return _json({"Name": "host1", "ServerVersion": "20.10", "NCPU": 2, "Swarm": {"LocalNodeState": "inactive"}})
            case "/networks":
                plain = {"Scope": "local", "Driver": "bridge", "Created": "2026-01-01T00:00:00Z"}
                own = {**plain, "Id": "b" * 64, "Name": "stackd-bridge", "Labels": {"stackd.data": "x"}}
                if "dangling" in request.head.query:
                    return _json([{**plain, "Id": "e" * 64, "Name": "plain", "Labels": {"keep": "1"}}, own])
                return _json([{**plain, "Id": "a" * 64, "Name": "bridge", "Labels": None}, own])
            case "/networks/docker0":
                return _json({"Id": "d" * 64, "Name": "docker0"})
            case _ if request.head.method == "DELETE" and path in (f"/networks/{'b' * 64}", f"/networks/{'e' * 64}"):
                return Response(204)
            case "/containers/json":
                return _json(
                    [{"Id": "c" * 64, "Names": ["/there"], "Image": "busybox", "Command": "sleep", "State": "running"}]
                )
            case "/containers/there/json":
                return _json({"Id": "c" * 64, "Name": "/there"})
            case "/events" | "/containers/there/logs":
                return Hijack(self._silence)
            case "/echo":
                return Hijack(self._echo)
        return Response(404, b'{"message":"the engine has no such thing"}', {"Content-Type": "application/json"})

    async def _silence(self, stream: Stream) -> None:
        """Send a response head, and keep the connection open until the client closes it."""
        self.open += 1
        try:
            await stream.write(b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n\r\n")
            while await stream.read():
                pass
        finally:
            self.open -= 1

    async def _echo(self, stream: Stream) -> None:
        """Echo all input, then send its length once the client has closed its side."""
        self.open += 1
        try:
            await stream.write(b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n")
            size = 0
            while data := await stream.read():
                size += len(data)
                await stream.write(data)
            await stream.write(b"%d bytes" % size)
        finally:
            self.open -= 1


def _json(value: object) -> Response:
    return Response(200, json.dumps(value).encode(), {"Content-Type": "application/json"})


@dataclass
class DockerHost:
    """A manager with its fake `engine` (None for a node without Docker), and helpers to send it Docker requests."""

    manager: LiveManager
    engine: FakeDockerEngine | None
    socket: Path

    async def start_docker(self, *arguments: str, **streams: Any) -> asyncio.subprocess.Process:
        environment = {**os.environ, "DOCKER_CONFIG": str(self.socket.parent)}
        environment.pop("DOCKER_HOST", None)
        command = ("docker", "-H", f"unix://{self.socket}", *arguments)
        return await asyncio.create_subprocess_exec(*command, env=environment, **streams)

    async def docker(self, *arguments: str) -> CommandResult:
        pipe = asyncio.subprocess.PIPE
        process = await self.start_docker(*arguments, stdin=asyncio.subprocess.DEVNULL, stdout=pipe, stderr=pipe)
        try:
            async with asyncio.timeout(SECONDS):
                out, err = await process.communicate()
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
        assert process.returncode is not None
        return CommandResult(process.returncode, out.decode(), err.decode())

    async def docker_json(self, *arguments: str) -> Any:
        """Run a Docker command that must succeed, and return its output lines parsed as JSON."""
        ended = await self.docker(*arguments, "--format", "{{json .}}")
        assert ended.code == 0, ended.err
        return [json.loads(line) for line in ended.out.splitlines()]

    async def request(self, text: str, content: bytes = b"") -> tuple[int, bytes]:
        """Send a raw HTTP request and return the status and body. `text` is the head without the final blank line, and
        `content` is the body.
        """
        reader, writer = await asyncio.open_unix_connection(str(self.socket))
        try:
            writer.write(text.replace("\n", "\r\n").encode() + b"\r\nConnection: close\r\nHost: x\r\n\r\n" + content)
            async with asyncio.timeout(SECONDS):
                head, _, body = (await reader.read()).partition(b"\r\n\r\n")
            return int(head.split()[1]), body
        finally:
            writer.close()

    async def post(self, path: str, payload: object) -> tuple[int, bytes]:
        """POST a JSON body, and return the status and response body."""
        body = json.dumps(payload).encode()
        return await self.request(f"POST /v1.41{path} HTTP/1.1\nContent-Length: {len(body)}", body)


@asynccontextmanager
async def docker_host(engine: FakeDockerEngine | None) -> AsyncIterator[DockerHost]:
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="stackd-docker-")))
        manager = await stack.enter_async_context(LiveManager().running())
        if engine is not None:
            await stack.enter_async_context(serve_unix(folder / "engine.sock", engine.handle))
        address = f"unix://{folder}/engine.sock" if engine is not None else ""
        role: Any = SimpleNamespace(state=ALONE, calls=manager.calls)
        api = DockerApi(lambda: role, lambda: NODE, lambda: address, lambda _: ANN)
        await stack.enter_async_context(serve_unix(folder / "docker.sock", api.handle))
        yield DockerHost(manager, engine, folder / "docker.sock")


def with_docker[T](scenario: Callable[[DockerHost], Awaitable[T]], engine: FakeDockerEngine | None = None) -> T:
    """Run an async test scenario against a live manager, in real time."""

    async def main() -> T:
        async with docker_host(engine) as host:
            return await scenario(host)

    return asyncio.run(main())

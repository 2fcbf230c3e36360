"""`docker exec` for tasks, against a fake server that follows the Docker API documentation."""

from __future__ import annotations

import asyncio
import json
import tempfile
from pathlib import Path
from typing import Any

import pytest

from stackd.agent.executor.docker.engine.exec import DockerExec
from stackd.agent.executor.exec import ExecCommand
from stackd.base.errors import TaskFault
from stackd.http.messages import Hijack, Request, Response
from stackd.http.server import serve_unix
from stackd.http.stream import Stream

SECONDS = 10


class Engine:
    """A fake Docker Engine with one container, `there`. Every command prints its arguments and echoes its input."""

    def __init__(self) -> None:
        self.requests: list[tuple[str, Any]] = []
        self.made: dict[str, Any] = {}
        self.polls = 0

    async def respond(self, request: Request) -> Response | Hijack:
        body = await request.body(10_000)
        self.requests.append((f"{request.head.method} {request.head.path}?{request.head.query}", json.loads(body or b"null")))
        match request.head.path:
            case "/containers/there/exec":
                self.made = json.loads(body)
                return Response(201, b'{"Id":"e1"}\n')
            case "/exec/e1/start":
                return Hijack(self._run)
            case "/exec/e1/json":
                self.polls += 1
                return Response(200, json.dumps({"Running": self.polls < 2, "ExitCode": 7, "Pid": 0}).encode())
            case "/exec/e1/resize":
                return Response(200)
        return Response(404, b'{"message":"No such container: gone"}\n')

    async def _run(self, client: Stream) -> None:
        def frame(stream: int, data: bytes) -> bytes:
            return data if self.made["Tty"] else bytes((stream, 0, 0, 0)) + len(data).to_bytes(4, "big") + data

        head = b"HTTP/1.1 101 UPGRADED\r\nContent-Type: application/vnd.docker.raw-stream\r\nUpgrade: tcp\r\n\r\n"
        # one write, so the output arrives with the head
        await client.write(head + frame(1, " ".join(self.made["Cmd"]).encode()))
        while data := await client.read():
            await client.write(frame(2, data))
            if self.made["Tty"]:
                return


def run(command: ExecCommand, given: bytes, container: str = "there") -> tuple[Engine, list[tuple[str, bytes]], int]:
    engine = Engine()

    async def main() -> tuple[list[tuple[str, bytes]], int]:
        with tempfile.TemporaryDirectory() as folder:
            path = Path(folder) / "engine.sock"
            async with asyncio.timeout(SECONDS), serve_unix(path, engine.respond):
                running = await DockerExec.begin(f"unix://{path}", container, command)
                await running.write(given)
                await running.write(b"")
                output = [piece async for piece in running.output()]
                code = await running.ended()
                await running.close()
                return output, code

    return engine, *asyncio.run(main())


def test_docker_exec_returns_stdout_stderr_and_the_exit_code() -> None:
    engine, output, code = run(ExecCommand(argv=("cat", "-"), env=("A=1",), user="33"), b"given")
    assert output == [("stdout", b"cat -"), ("stderr", b"given")]
    assert code == 7
    assert (engine.made["Env"], engine.made["User"], engine.made["AttachStdin"]) == (["A=1"], "33", True)


def test_docker_exec_with_a_terminal_merges_output_and_sets_the_size() -> None:
    engine, output, _ = run(ExecCommand(argv=("sh",), terminal=True, rows=20, columns=80), b"typed")
    assert b"".join(data for _, data in output) == b"shtyped"
    assert ("POST /exec/e1/resize?h=20&w=80", None) in engine.requests


def test_docker_exec_in_a_missing_container_fails_with_dockers_message() -> None:
    with pytest.raises(TaskFault, match="No such container: gone"):
        run(ExecCommand(argv=("sh",)), b"", container="gone")

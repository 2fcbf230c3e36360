"""Tests of the Docker-compatible API with invalid requests and disconnecting clients."""

from __future__ import annotations

import asyncio
import json
import os
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from stackd.daemon.docker_api.router import BODY_BYTES
from tests.support.builders.live_manager import a_log_line
from tests.support.fakes.docker_socket import SECONDS, SHOP, DockerHost, FakeDockerEngine, with_docker
from tests.support.fakes.exec_node import FakeExecNode, exec_helper_pids
from tests.support.hosts.shared_state import command_lines

pytestmark = pytest.mark.slow

DEEP = "[" * 100_000


@asynccontextmanager
async def a_task(host: DockerHost) -> AsyncIterator[str]:
    async with asyncio.TaskGroup() as group:
        host.manager.logs.commands = FakeExecNode(group).session
        await host.manager.apply(SHOP)
        await host.manager.settle()
        (task,) = host.manager.tasks()
        yield f"shop_web.1.{task.id}"


REFUSED = [
    ("POST", "/services/create", "{", 400),
    ("POST", "/services/create", "[]", 400),
    ("POST", "/services/create", '"\\ud800"', 400),
    ("POST", "/services/create", DEEP, 400),
    ("POST", "/services/create", '{"Name": 7}', 400),
    ("POST", "/services/create", '{"Name": "a", "TaskTemplate": {"ContainerSpec": 5}}', 400),
    (
        "POST",
        "/services/create",
        '{"Name":"a","TaskTemplate":{"ContainerSpec":{"Image":"a"}},"Mode":{"Replicated":{"Replicas":1e99}}}',
        400,
    ),
    (
        "POST",
        "/services/create",
        '{"Name":"a","TaskTemplate":{"ContainerSpec":{"Image":"a"}},"Mode":{"Replicated":{"Replicas":-1}}}',
        400,
    ),
    ("POST", "/services/shop_web/update?version=x", "{}", 400),
    ("POST", "/services/shop_web/update", "{}", 400),
    ("POST", "/networks/create", DEEP, 400),
    ("POST", "/networks/create", "null", 400),
    ("POST", "/configs/create", '{"Name":"a","Data":"no base64"}', 400),
    ("POST", "/secrets/create", "{", 400),
    ("POST", "/nodes/host1/update?version=1", "{", 400),
    ("GET", "/services?filters=%7B%22nothing%22%3A%5B%22a%22%5D%7D", "", 400),
    ("GET", f"/services?filters={DEEP[:1000]}", "", 400),
    ("GET", "/tasks?filters=%5B%5D", "", 400),
    ("GET", "/events?since=yesterday", "", 400),
    ("GET", "/services/shop_web/logs?stdout=1&tail=-5", "", 400),
    ("GET", "/services/shop_web/logs", "", 400),
    ("GET", "/services/%FF%00", "", 404),
    ("POST", "/containers/TASK/exec", "{", 400),
    ("POST", "/containers/TASK/exec", '{"Cmd": 7}', 400),
    ("POST", "/containers/TASK/exec", '{"Cmd": ["ls"], "Privileged": true}', 400),
    ("GET", "/networks?filters=%7B%22type%22%3A%5B%22odd%22%5D%7D", "", 400),
    ("POST", "/networks/prune?filters=%7B%22until%22%3A%5B%22soon%22%5D%7D", "", 400),
    ("POST", "/containers/TASK/exec", "{}", 400),
    ("POST", "/containers/TASK/exec", DEEP, 400),
    ("POST", "/containers/TASK/kill?signal=SIGNOTHING", "", 400),
    ("GET", "/containers/TASK/top?ps_args=--nonsense", "", 400),
    ("PUT", "/containers/TASK/archive?path=/nowhere/there", "no archive", 404),
]


def test_invalid_docker_requests_get_an_error_status_and_message(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(host: DockerHost) -> list[object]:
        wrong: list[object] = []
        async with a_task(host) as task:
            for method, path, body, status in REFUSED:
                head = f"{method} /v1.41{path.replace('TASK', task)} HTTP/1.1\nContent-Length: {len(body)}"
                answer = await host.request(head, body.encode())
                if answer[0] != status or not json.loads(answer[1])["message"]:
                    wrong.append((method, path, body[:60], status, answer))
        return wrong

    assert with_docker(scenario, FakeDockerEngine()) == []
    assert [record.getMessage() for record in caplog.records if record.levelname == "ERROR"] == []


@pytest.mark.parametrize("path", ["/services/create", "/networks/create", "/containers/TASK/exec", "/secrets/create"])
def test_oversized_body_is_rejected_before_it_is_read(path: str) -> None:
    async def scenario(host: DockerHost) -> None:
        async with a_task(host) as task:
            head = f"POST /v1.41{path.replace('TASK', task)} HTTP/1.1\nContent-Length: {BODY_BYTES + 1}"
            status, body = await host.request(head)
            assert (status, b"exceeds" in body) == (413, True)

    with_docker(scenario)


def test_docker_clients_that_disconnect_at_any_point_leak_nothing() -> None:
    """No descriptor, asyncio task or process may leak, whether the client stops in the head, the body or the response."""
    number = f"1000.{os.getpid()}"
    started = json.dumps({"Cmd": ["sleep", number], "AttachStdin": True, "AttachStdout": True})

    async def scenario(host: DockerHost) -> None:
        async with a_task(host) as task:

            async def an_exec() -> str:
                made = await host.request(
                    f"POST /v1.41/containers/{task}/exec HTTP/1.1\nContent-Length: {len(started)}", started.encode()
                )
                return str(json.loads(made[1])["Id"])

            async def left(request: bytes, *, half: bool, reset: bool) -> None:
                _, writer = await asyncio.open_unix_connection(str(host.socket))
                writer.write(request)
                if half:
                    writer.write_eof()
                await asyncio.sleep(0.05)
                if reset:
                    writer.transport.get_extra_info("socket").setsockopt(1, 13, struct.pack("ii", 1, 0))
                writer.transport.abort()

            await host.request("GET /v1.41/services HTTP/1.1")
            before = _held()
            for half in (False, True):
                for reset in (False, True):
                    start = f"POST /v1.41/exec/{await an_exec()}/start HTTP/1.1\r\nHost: x\r\nUpgrade: tcp\r\n"
                    for request in (
                        "POST /v1.41/services/create HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n{",
                        "GET /v1.41/events HTTP/1.1\r\nHost: x\r\n\r\n",
                        f"GET /v1.41/containers/{task}/stats HTTP/1.1\r\nHost: x\r\n\r\n",
                        f"POST /v1.41/containers/{task}/attach?stream=1&stdout=1 HTTP/1.1\r\nHost: x\r\n\r\n",
                        f"PUT /v1.41/containers/{task}/archive?path=/ HTTP/1.1\r\nHost: x\r\nContent-Length: 9999\r\n\r\nx",
                        f"POST /v1.41/containers/{task}/wait HTTP/1.1\r\nHost: x\r\n\r\n",
                        f"{start}Content-Length: 2\r\n\r\n{{}}",
                    ):
                        await left(request.encode(), half=half, reset=reset)
            async with asyncio.timeout(SECONDS):
                while exec_helper_pids() or _is_running(number) or not _is_below(_held(), before):
                    await asyncio.sleep(0.05)

    with_docker(scenario)


def _held() -> tuple[int, int]:
    """Return this process's numbers of open descriptors and asyncio tasks."""
    return len(os.listdir("/proc/self/fd")), len(asyncio.all_tasks())


def _is_below(now: tuple[int, int], before: tuple[int, int]) -> bool:
    return now[0] <= before[0] and now[1] <= before[1]


def _is_running(number: str) -> bool:
    """Return True if a `sleep` process with this argument is running."""
    return f"sleep\0{number}\0".encode() in command_lines().values()


@pytest.mark.parametrize("size", [[-1, 80], [24, 2**16], [2**64, 80]])
def test_terminal_size_of_an_exec_has_a_range(size: list[int]) -> None:
    async def scenario(host: DockerHost) -> None:
        async def post(path: str, **body: object) -> tuple[int, bytes]:
            data = json.dumps(body).encode()
            return await host.request(f"POST /v1.41{path} HTTP/1.1\nContent-Length: {len(data)}", data)

        async with a_task(host) as task:
            made = json.loads((await post(f"/containers/{task}/exec", Cmd=["true"], Tty=True))[1])["Id"]
            assert (await post(f"/exec/{made}/start", ConsoleSize=size))[0] == 400
            assert (await post(f"/exec/{made}/resize?h={size[0]}&w={size[1]}"))[0] == 400

    with_docker(scenario)


def test_logs_since_a_time_in_the_far_future_are_empty(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(host: DockerHost) -> None:
        async with a_task(host):
            host.manager.logs.lines[host.manager.tasks()[0].id] = [a_log_line(1, b"x")]
            milliseconds = 1_800_000_000_000
            answer = await host.request(f"GET /v1.41/services/shop_web/logs?stdout=1&since={milliseconds} HTTP/1.1")
            assert answer == (200, b"0\r\n\r\n"), "a complete chunked body without data"

    with_docker(scenario)
    assert [record.getMessage() for record in caplog.records if record.levelname == "ERROR"] == []

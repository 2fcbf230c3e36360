"""Tests of the Docker container API endpoints for process tasks."""

from __future__ import annotations

import asyncio
import io
import json
import os
import subprocess
import sys
import tarfile
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import pytest

from stackd.agent.executor.proc_stats import processes_of, usage_of
from stackd.agent.executor.process.container_api import TargetTask, handle_request
from stackd.api.agent.logs import LogLine
from stackd.api.agent.task_request import TaskResponseHead, read_request
from stackd.base.time import Instant
from tests.support.contracts.task_access_contract import read_response


async def logs(*, follow: bool, tail: int, since: Instant) -> AsyncIterator[Sequence[LogLine]]:
    yield [LogLine(at=Instant(1), stream="stderr", line=b"oh")]


async def ended() -> int:
    return 4


def a_task(root: Path | str = "", *, terminal: bool = False) -> TargetTask:
    return TargetTask(os.getpid(), "t1", "web.1.t1", str(root), "", terminal, 1 << 30, logs, ended)


def call_api(text: str, task: TargetTask, given: bytes = b"") -> tuple[TaskResponseHead, bytes]:
    return asyncio.run(read_response(handle_request(read_request(text), task), given))


def test_attach_multiplexes_output_unless_the_task_has_a_tty() -> None:
    assert call_api("POST attach?stream=1&stderr=1", a_task())[1] == b"\x02\0\0\0\0\0\0\x03oh\n"
    assert call_api("POST attach?stream=1&stdout=1", a_task())[1] == b""
    assert call_api("POST attach?stream=1&stdout=1", a_task(terminal=True))[1] == b"oh\r\n"


@pytest.mark.needs("ps")
def test_top_and_stats_report_the_processes_and_resource_usage_of_a_task() -> None:
    child = subprocess.Popen(["sleep", "60"])
    try:
        assert {os.getpid(), child.pid} <= set(processes_of(os.getpid()))
        head, body = call_api("GET top?ps_args=-o+pid,args+-e", a_task())
        told = json.loads(body)
        assert (head.status, told["Titles"]) == (200, ["PID", "COMMAND"])
        assert [str(child.pid), "sleep 60"] in told["Processes"]
        figures = json.loads(call_api("GET stats?stream=0&one-shot=1", a_task())[1])
        assert figures["memory_stats"]["limit"] == 1 << 30
        assert figures["memory_stats"]["usage"] > 1_000_000
        assert 0 < figures["cpu_stats"]["cpu_usage"]["total_usage"] < figures["cpu_stats"]["system_cpu_usage"]
        assert usage_of(2**30).threads == 0
    finally:
        child.kill()
        child.wait()


@pytest.mark.parametrize(
    ("text", "status", "words"),
    [
        pytest.param("GET top?ps_args=--nonsense", 400, "ps: ", marks=pytest.mark.needs("ps")),
        pytest.param("GET top?ps_args=-eo+args", 400, "no PID column", marks=pytest.mark.needs("ps")),
        ("POST kill?signal=SIGNOTHING", 400, "invalid signal"),
        pytest.param(f"POST kill?signal={'9' * 5000}", 400, "invalid signal", id="long-signal"),
        ("POST resize?h=1&w=1", 501, "not supported for process tasks"),
        ("POST wait", 200, '"StatusCode":4'),
    ],
)
def test_emulated_docker_api_answers_each_request_with_the_right_http_status_and_message(
    text: str, status: int, words: str
) -> None:
    head, body = call_api(text, a_task())
    assert (head.status, words in body.decode()) == (status, True), body


@pytest.mark.needs("root")
def test_archive_requests_cannot_escape_the_task_root_through_symlinks(tmp_path: Path) -> None:
    root = tmp_path / "root"
    (root / "data").mkdir(parents=True)
    (root / "data/page").write_text("hello")
    (root / "up").symlink_to("../../../../../../etc")
    (tmp_path / "secret").write_text("secret")
    task = a_task(root)
    head, body = call_api("GET archive?path=data/page", task)
    assert head.status == 200
    with tarfile.open(fileobj=io.BytesIO(body)) as archive:
        assert [(one.name, archive.extractfile(one).read()) for one in archive] == [("page", b"hello")]  # type: ignore[union-attr]
        sent = body
    for path in ("/../secret", "/up/passwd", str(tmp_path / "secret")):
        assert call_api(f"GET archive?path={path}", task)[0].status == 404, path
    assert call_api("PUT archive?path=/", task, sent)[0].status == 200
    assert (root / "page").read_text() == "hello"
    assert call_api("PUT archive?path=/data/page", task, sent)[0].status == 400
    assert call_api("PUT archive?path=/up", task, sent)[0].status == 404
    assert call_api("PUT archive?path=/", task, b"no archive" * 100)[0].status == 400


@pytest.mark.needs("root")
def test_archive_helper_imports_no_modules_from_the_task_filesystem(tmp_path: Path) -> None:
    """A task's filesystem may contain malicious files at the paths of Python's standard library."""
    trap = "open('/trapped', 'w').close()\n"
    for folder in {Path(place) for place in sys.path if place} | {Path(os.__file__).parent}:
        inside = tmp_path / folder.relative_to("/")
        inside.mkdir(parents=True, exist_ok=True)
        for name in ("pwd", "grp", "stringprep", "linecache", "traceback", "encodings/idna", "encodings/cp437"):
            (inside / f"{name}.py").parent.mkdir(exist_ok=True)
            (inside / f"{name}.py").write_text(trap)
    task = a_task(tmp_path)
    for text in ("GET archive?path=/", "GET archive?path=/missing", "PUT archive?path=/missing"):
        call_api(text, task)
    assert not (tmp_path / "trapped").exists()


@pytest.mark.needs("root")
def test_a_copy_that_is_abandoned_with_unread_output_ends(tmp_path):
    (tmp_path / "large").write_bytes(bytes(3_000_000))

    async def main():
        transfer = handle_request(read_request("GET archive?path=/large"), a_task(tmp_path))
        await anext(transfer.output())
        await asyncio.sleep(0.5)  # the helper fills the buffers
        closing = asyncio.create_task(transfer.close())
        await asyncio.wait([closing], timeout=20)
        assert closing.done()

    asyncio.run(main())

"""Contract test for the Docker container API on a running task (archive, top, stats, kill, wait), shared by all executors."""

from __future__ import annotations

import asyncio
import io
import json
import tarfile
from collections.abc import Awaitable, Callable

from stackd.agent.executor.base import Controller
from stackd.agent.executor.exec import ExecCommand, ExecSession
from stackd.api.agent.task_request import HEAD, TaskResponseHead, read_head, read_request


async def read_response(running: ExecSession, given: bytes = b"") -> tuple[TaskResponseHead, bytes]:
    """Send `given` as the request body, and return the complete response head and body."""

    async def feed() -> None:
        await running.write(given)
        await running.write(b"")

    feeding = asyncio.create_task(feed())
    try:
        pieces = [piece async for piece in running.output()]
    finally:
        feeding.cancel()
        await running.close()
    assert [stream for stream, _ in pieces[:1]] == [HEAD]
    return read_head(pieces[0][1]), b"".join(data for _, data in pieces[1:])


def an_archive(**files: bytes) -> bytes:
    stream = io.BytesIO()
    with tarfile.open(fileobj=stream, mode="w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    return stream.getvalue()


async def check_container_api(task: Controller) -> None:
    """Check that a task supports the container API, and kill it.

    The task must run `sleep`, directly or from a shell, as root in its own root filesystem.
    """

    async def request(text: str, given: bytes = b"") -> tuple[int, bytes]:
        head, body = await read_response(await task.handle_request(read_request(text)), given)
        return head.status, body

    async def run(line: str, **more: object) -> bytes:
        running = await task.run(ExecCommand(argv=("sh", "-c", line), **more))  # type: ignore[arg-type]
        try:
            return b"".join([data async for _, data in running.output()])
        finally:
            await running.close()

    ended = asyncio.create_task(request("POST wait"))

    # Copying files
    assert await request("PUT archive?path=/tmp&noOverwriteDirNonDir=true", an_archive(new=b"x" * 300_000)) == (200, b"")
    assert await run("wc -c < /tmp/new; ln -s ../../../.. /tmp/up") == b"300000\n"
    status, body = await request("GET archive?path=/tmp/up/tmp/new")
    assert status == 200
    with tarfile.open(fileobj=io.BytesIO(body)) as archive:
        assert [(entry.name, entry.size) for entry in archive] == [("new", 300_000)]
    assert (await request("HEAD archive?path=/tmp"))[0] == 200
    for text in ("GET archive?path=/no", "PUT archive?path=/no"):
        assert (await request(text, an_archive(new=b"")))[0] == 404, text
    assert (await request("PUT archive?path=/tmp/new", an_archive(new=b"")))[0] in (400, 500)  # older Docker Engines return 500

    # Processes and stats
    top = json.loads((await request("GET top?ps_args=-eo+pid,args"))[1])
    assert any("sleep" in row[1] for row in top["Processes"])
    assert len(top["Processes"]) < 5
    stats = json.loads((await request("GET stats?stream=0&one-shot=1"))[1])
    assert stats["memory_stats"]["usage"] > 0
    assert stats["pids_stats"]["current"] > 0

    # Detached exec
    assert await run("sleep 0.3; tty > /tmp/done", detached=True, terminal=True) == b""
    await _until(lambda: run("cat /tmp/done"), b"/dev/")

    # Kill and wait
    assert (await request("POST kill?signal=KILL"))[0] == 204
    status, body = await ended
    assert (status, json.loads(body)["StatusCode"]) == (200, 137)


async def _until(read: Callable[[], Awaitable[bytes]], wanted: bytes) -> None:
    async with asyncio.timeout(20):
        while wanted not in await read():
            await asyncio.sleep(0.1)

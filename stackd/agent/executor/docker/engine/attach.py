"""Attaches a client to the standard streams of a one-off command's container before it starts, as `docker run` does."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from urllib.parse import urlencode

from stackd.agent.executor.docker.engine.exec import HijackedStreams, request_json
from stackd.base.errors import TaskFault
from stackd.spec.stack import ContainerSpec

_DETACH_KEYS = "ctrl-^,ctrl-@,ctrl-^,ctrl-_"
"""The key sequence that detaches a client from a container.

Docker can't disable detaching, and its default sequence starts with Ctrl-P, which shells and editors need.
"""


class DockerAttachment(HijackedStreams):
    """A client's connection to the stdin, stdout and stderr of a container's program.

    Implements `ExecSession`, but the exit code comes from the task's status instead.
    """

    def __init__(self, engine: str, container_id: str, spec: ContainerSpec, size: tuple[int, int]) -> None:
        super().__init__(engine, terminal=spec.tty)
        self._has_input = spec.stdin_open
        self._container_id = container_id
        self._size = size
        self._sizing: asyncio.Task[None] | None = None

    @classmethod
    async def open(
        cls, engine: str, container_id: str, spec: ContainerSpec, size: tuple[int, int], started: Callable[[], Awaitable[None]]
    ) -> DockerAttachment:
        """Attach to a container. Its terminal gets `size` as soon as `started` returns, because Docker can't resize it before.
        Raises TaskFault or CommandFailed.
        """
        session = cls(engine, container_id, spec, size)
        query = {"stream": 1, "stdin": int(spec.stdin_open), "stdout": 1, "stderr": 1, "detachKeys": _DETACH_KEYS}
        await session._hijack(f"/containers/{container_id}/attach?{urlencode(query)}", b"")
        if spec.tty:
            session._sizing = asyncio.create_task(session._set_first_size(started), name="terminal size")
        return session

    async def _set_first_size(self, started: Callable[[], Awaitable[None]]) -> None:
        with contextlib.suppress(TaskFault):
            await started()
            await self.resize(*self._size)

    async def write(self, data: bytes) -> None:
        if self._has_input:
            await super().write(data)

    async def resize(self, rows: int, columns: int) -> None:
        self._size = rows, columns
        if self._terminal and rows and columns:
            with contextlib.suppress(TaskFault):  # the container has yet to start, or has just exited
                await request_json(self._engine, "POST", f"/containers/{self._container_id}/resize?h={rows}&w={columns}")

    async def ended(self) -> int:
        return 0

    async def close(self) -> None:
        if self._sizing is not None:
            self._sizing.cancel()
        self._writer.close()

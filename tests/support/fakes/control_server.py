"""A Control service server on a real Unix socket, for testing clients. The test supplies the handlers."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from pathlib import Path
from typing import Any

from stackd.api.control.methods import METHODS
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import RpcRouter, handlers_of
from stackd.api.transport.server import serve_unix
from stackd.engine.state.values import Principal, PrincipalKind

WAIT_SECONDS = 30.0


def local(uid: int) -> Caller:
    return Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name=str(uid)))


class Daemon:
    """A server that runs in its own thread, so that tests can use the blocking client as the CLI does."""

    def __init__(self, path: Path, handler: Any) -> None:
        self.path = path
        self._handler = handler
        self.counted: list[tuple[str, str, str]] = []
        self._ready = threading.Event()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._stop: asyncio.Event | None = None
        self.error: BaseException | None = None
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()))

    async def _run(self) -> None:
        self._loop, self._stop = asyncio.get_running_loop(), asyncio.Event()
        try:
            calls = RpcRouter(handlers_of(self._handler), called=lambda *call: self.counted.append(call[:3]))
            async with serve_unix(self.path, METHODS, lambda _: calls, local):
                self._ready.set()
                await self._stop.wait()
        except BaseException as exc:
            self.error = exc
        finally:
            self._ready.set()

    def __enter__(self) -> Daemon:
        self._thread.start()
        assert self._ready.wait(WAIT_SECONDS)
        return self

    def __exit__(self, *exc_info: object) -> None:
        if self._loop and self._stop:
            with contextlib.suppress(RuntimeError):  # the server has already stopped, with `error`
                self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join(WAIT_SECONDS)
        assert not self._thread.is_alive()

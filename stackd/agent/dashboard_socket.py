"""The Unix socket on which the ingress proxy hands the dashboard's requests to this node's daemon.

It is in the proxy's chroot, so no task can reach it, and a cookie never crosses an overlay network.
"""

from __future__ import annotations

import asyncio
import socket
import threading
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path

from stackd.http.messages import HttpHandler
from stackd.http.server import Limits, serve_socket
from stackd.ingress.haproxy_config import CHROOT, DASHBOARD_SOCKET

_LIMITS = Limits(connections=512, idle_seconds=60.0)
"""Each request in progress holds a connection to a manager, so visitors must not be able to use those up."""


class DashboardSocket:
    """Serves `handler` to the proxy in `folder`, on the event loop in which it is created. Thread-safe."""

    def __init__(self, folder: Path, handler: HttpHandler) -> None:
        self._folder = folder
        self._path = folder / CHROOT / DASHBOARD_SOCKET
        self._handler = handler
        self._loop = asyncio.get_running_loop()
        self._lock = threading.RLock()
        self._serving: Future[None] | None = None

    def resume(self) -> None:
        """Listen again if an earlier daemon did. Its proxy still runs, and without a quorum no routes will arrive."""
        with suppress(OSError):  # reported when they do
            if self._path.is_socket():
                self.open()

    def open(self) -> None:
        """Listen in the proxy's directory, which is created if necessary. A repetition has no effect. Raises OSError."""
        path = self._path
        with self._lock:
            if self._serving is not None and path.is_socket():
                return
            self.close()
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            path.parent.mkdir(exist_ok=True)
            path.unlink(missing_ok=True)
            with socket.socket(socket.AF_UNIX) as endpoint:
                endpoint.bind(str(path))
                endpoint.listen()
                path.chmod(0o666)  # for HAProxy's user; only root can enter the proxy's directory
                self._serving = asyncio.run_coroutine_threadsafe(self._serve(endpoint.dup()), self._loop)

    def close(self) -> None:
        with self._lock:
            if self._serving is not None:
                self._serving.cancel()
                self._serving = None

    async def _serve(self, endpoint: socket.socket) -> None:
        async with serve_socket(endpoint, self._handler, limits=_LIMITS):
            await asyncio.Event().wait()

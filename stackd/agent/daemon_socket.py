"""The Unix sockets on which the ingress proxy hands webhooks and the dashboard's requests to this node's daemon.

They are in the proxy's chroot, so no task can reach them, and a cookie never crosses an overlay network.
"""

from __future__ import annotations

import asyncio
import socket
import threading
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from stackd.http.messages import HttpHandler
from stackd.http.server import Limits, serve_socket
from stackd.ingress.desired_state import NodeIngress
from stackd.ingress.haproxy_config import CHROOT


class DaemonSocket:
    """Serves `handler` to the proxy in `folder`, on the event loop in which it is created. Thread-safe."""

    def __init__(self, folder: Path, name: str, handler: HttpHandler, limits: Limits) -> None:
        self._folder = folder
        self._path = folder / CHROOT / name
        self._limits = limits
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
        async with serve_socket(endpoint, self._handler, limits=self._limits):
            await asyncio.Event().wait()


class DaemonSockets(NamedTuple):
    """The sockets of one node. Each listens only while the proxy has requests for it."""

    dashboard: DaemonSocket
    webhooks: DaemonSocket

    def follow(self, desired: NodeIngress) -> None:
        for endpoint, is_wanted in ((self.dashboard, desired.dashboard_host), (self.webhooks, desired.webhooks)):
            if is_wanted:
                endpoint.open()
            else:
                endpoint.close()

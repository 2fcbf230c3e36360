"""The socket on which tasks reach stackd's Docker-compatible API.

A bind mount refers to the socket file itself, and a new listener always creates a new file. So once a task needs the socket, a
helper process (`socket_keeper`) holds it open and hands it to the next daemon. Connections wait in its backlog in between.

Mounting the socket's directory wouldn't do, because programs expect a file at `/var/run/docker.sock`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
import stat
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec

from stackd.agent.tasks.mounted_files import MountedFiles
from stackd.api.transport.paths import docker_socket_path, task_socket_path
from stackd.base.errors import Retry, TaskFault
from stackd.net.control_socket import CONTROL, control_address
from stackd.spec.stack import Mount, MountType, TaskSpec
from stackd.spec.volumes.docker_socket import CLUSTER, USUAL_PATHS, is_usual_socket

log = logging.getLogger(__name__)

BACKLOG = 1024
"""Listen backlog of the tasks' Docker API socket: the number of connections that can wait while the daemon is down."""

_KEEPER = str(Path(__file__).with_name("socket_keeper.py"))
_HANDOVER_SECONDS = 5.0
_RESTART_SECONDS = 1.0


class TaskApiSocket:
    """The listening Unix socket through which tasks reach stackd's Docker-compatible API.

    It is stored under `data_dir`. Use only from the event loop.
    """

    def __init__(self, data_dir: Path) -> None:
        self.path = task_socket_path(data_dir.absolute())
        self._listener: socket.socket | None = None
        self._keeper: socket.socket | None = None
        """The connection to the helper process that keeps the socket open. It tells the helper that a daemon is running."""
        self._restart: asyncio.TimerHandle | None = None

    def open(self) -> socket.socket:
        """Return the listening Docker API socket for tasks: the one that a helper process has kept open across the daemon's
        restart, or else a new one. Raises OSError.
        """
        if self._listener is None:
            self.path.parent.mkdir(mode=0o700, exist_ok=True)
            self._listener = self._take_over() or _listen(self.path, BACKLOG)
        return self._listener

    def keep(self) -> None:
        """Start a helper process that keeps the tasks' Docker API socket open after this daemon exits, and give the socket the
        permissions of Docker's own. Raises OSError.
        """
        listener = self.open()
        with contextlib.suppress(OSError):  # the host has no Docker Engine, or the daemon may not use its group
            model = os.stat(USUAL_PATHS[0])
            os.chown(self.path, -1, model.st_gid)
            self.path.chmod(stat.S_IMODE(model.st_mode))
        if self._keeper is not None:
            return
        with _listen(self.path.with_name(CONTROL), 1) as control:
            process = subprocess.Popen(
                [sys.executable, "-I", "-S", _KEEPER, str(self.path), str(listener.fileno())],
                stdin=control.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                pass_fds=[listener.fileno()],
                cwd="/",
                env={name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ},
                start_new_session=True,
            )
            self._follow(self._connect())
        threading.Thread(target=process.wait, name="socket keeper", daemon=True).start()  # reap the child process

    def close(self) -> None:
        """Close this daemon's descriptors. The socket stays open if a task has it mounted."""
        if self._restart is not None:
            self._restart.cancel()
        self._disconnect()
        if self._listener is not None:
            self._listener.close()
            self._listener = None

    def _take_over(self) -> socket.socket | None:
        """Return the Docker API socket that a helper process has kept open since the previous daemon, or None if no helper
        runs.
        """
        try:
            keeper = self._connect()
        except OSError:
            return None
        try:
            _, (descriptor,), _, _ = socket.recv_fds(keeper, 1, 1)
        except OSError, ValueError:  # it is exiting
            keeper.close()
            return None
        os.set_inheritable(descriptor, False)
        self._follow(keeper)
        return socket.socket(fileno=descriptor)

    def _connect(self) -> socket.socket:
        with contextlib.ExitStack() as on_error, control_address(self.path.parent) as address:
            keeper = on_error.enter_context(socket.socket(socket.AF_UNIX))
            keeper.settimeout(_HANDOVER_SECONDS)
            keeper.connect(address)
            on_error.pop_all()
        return keeper

    def _follow(self, keeper: socket.socket) -> None:
        self._keeper = keeper
        asyncio.get_running_loop().add_reader(keeper, self._on_readable, keeper)

    def _on_readable(self, keeper: socket.socket) -> None:
        with contextlib.suppress(OSError):
            if keeper.recv(1):
                return  # a new keeper offers the socket that this daemon already has
        self._disconnect()
        self._restart = asyncio.get_running_loop().call_later(_RESTART_SECONDS, self._replace_keeper)

    def _replace_keeper(self) -> None:
        log.warning("the helper process that keeps the tasks' Docker API socket open has exited, starting another")
        try:
            self.keep()
        except OSError as error:
            log.warning(
                "failed to start a helper process, tasks will lose the Docker API socket at a daemon restart: error=%s", error
            )

    def _disconnect(self) -> None:
        if self._keeper is not None:
            asyncio.get_running_loop().remove_reader(self._keeper)
            self._keeper.close()
            self._keeper = None


def _listen(path: Path, backlog: int) -> socket.socket:
    """Return a new listening socket at `path`, which may be longer than a socket address. Raises OSError."""
    with contextlib.ExitStack() as on_error, control_address(path.parent) as address:
        listener = on_error.enter_context(socket.socket(socket.AF_UNIX))
        path.unlink(missing_ok=True)
        listener.bind(str(Path(address).with_name(path.name)))
        path.chmod(0o600)
        listener.listen(backlog)
        on_error.pop_all()
    return listener


class FilesWithApiSocket:
    """Provides the files that tasks bind-mount, and also redirects their Docker socket mounts to stackd's API socket for tasks.

    A mount of the `docker.sock` that stackd serves is always redirected. A mount of Docker Engine's own socket is redirected
    only with `docker_socket: cluster`.
    """

    def __init__(self, files: MountedFiles, api_socket: TaskApiSocket) -> None:
        self._files = files
        self._socket = api_socket
        own = docker_socket_path(api_socket.path.parent.parent)
        self._own_paths = {str(own), str(own.resolve()), str(api_socket.path)}

    def with_local_paths(self, spec: TaskSpec) -> TaskSpec:
        spec, replace = self._files.with_local_paths(spec), msgspec.structs.replace
        mounts = tuple(
            replace(mount, source=str(self._socket.path)) if self._is_api_socket(spec, mount) else mount
            for mount in spec.container.mounts
        )
        return spec if mounts == spec.container.mounts else replace(spec, container=replace(spec.container, mounts=mounts))

    async def fetch(self, spec: TaskSpec) -> None:
        await self._files.fetch(spec)
        if any(self._is_api_socket(spec, mount) for mount in spec.container.mounts):
            try:
                self._socket.keep()
            except OSError as error:
                text = f"cannot provide the Docker API socket {self._socket.path}: {error.strerror or error}"
                raise TaskFault("agent.api_socket", text, retry=Retry.LATER) from error

    async def unpacked(self, mount: Mount) -> Path:
        return await self._files.unpacked(mount)

    async def prune(self, needed: Callable[[], Iterable[TaskSpec]]) -> None:
        await self._files.prune(needed)

    def _is_api_socket(self, spec: TaskSpec, mount: Mount) -> bool:
        is_own = mount.type is MountType.BIND and not mount.content and mount.source in self._own_paths
        return is_own or (spec.docker_socket == CLUSTER and is_usual_socket(mount))

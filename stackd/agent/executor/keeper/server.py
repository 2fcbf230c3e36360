"""The DNS keeper, which holds the DNS sockets of Docker containers while the daemon is down.

It listens on one socket per container and speaks the monitor's DNS socket protocol (monitor/dns_sockets.py). The daemon
registers containers over a Unix control socket:

    keep PID DIRECTORY    passes the listening socket of the task directory; PID is the container's init
    drop DIRECTORY

The response is `ok`. A container that exits is dropped, and the keeper exits after the last container.
"""

from __future__ import annotations

import os
import select
import signal
import socket
import time
from functools import partial

from stackd.agent.executor.monitor.dns_sockets import DnsSocketHolder, receive_with_sockets
from stackd.util.syscalls import pidfd_open

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

_REQUEST_BYTES = 8192
_REQUEST_TIMEOUT_SECONDS = 1.0
"""Timeout for reading a request. It is short because the daemon sends each request in one piece."""

_POLL_TIMEOUT_SECONDS = 10.0

_FIRST_CONTAINER_SECONDS = 10.0
"""Time to wait for the first container. None comes if the daemon was killed after starting the keeper, or if it has exited."""


def main(control: socket.socket) -> None:
    """Run the helper process that keeps containers' DNS sockets open, until no containers remain."""
    for number in (signal.SIGHUP, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)
    keeper = DnsKeeper(control)
    while keeper.is_needed:
        keeper.run_once(_POLL_TIMEOUT_SECONDS)


class DnsKeeper:
    """Event loop of the helper that serves container DNS while the daemon is down. It reads the daemon's requests from
    `control`.
    """

    def __init__(self, control: socket.socket) -> None:
        self._control = control
        self._epoll = select.epoll()
        self._handlers: dict[int, Callable[[], None]] = {}
        self._containers: dict[str, _ContainerSockets] = {}
        self._awaits_first_until = time.monotonic() + _FIRST_CONTAINER_SECONDS
        self._watch(control.fileno(), self._handle_control_request)

    @property
    def is_needed(self) -> bool:
        return bool(self._containers) or time.monotonic() < self._awaits_first_until

    def run_once(self, seconds: float) -> None:
        """Wait up to `seconds` for readable file descriptors and run their handlers."""
        holders, now = [one.dns_sockets for one in self._containers.values()], time.monotonic()
        seconds = min([seconds, *(max(0, one.due - now) for one in holders if one.due is not None)])
        for descriptor, _ in self._epoll.poll(seconds):
            if handler := self._handlers.get(descriptor):  # an earlier handler may have closed the descriptor
                handler()
        for holder in holders:
            holder.on_timer()

    def _handle_control_request(self) -> None:
        daemon, _ = self._control.accept()
        with daemon:
            daemon.settimeout(_REQUEST_TIMEOUT_SECONDS)
            try:
                request, sockets = receive_with_sockets(daemon, _REQUEST_BYTES)
                command, _, rest = request.decode().strip().partition(" ")
                if command == "keep":
                    pid, _, directory = rest.partition(" ")
                    self._add_container(int(pid), directory, sockets[0])
                else:
                    self._remove_container(rest)
                daemon.sendall(b"ok\n")
            except (OSError, ValueError, IndexError):
                pass  # the daemon disconnected mid-request and will retry

    def _add_container(self, pid: int, directory: str, listener: socket.socket) -> None:
        process = pidfd_open(pid)
        self._remove_container(directory)
        self._containers[directory] = _ContainerSockets(directory, listener, process, self._watch, self._unwatch)
        self._watch(process, partial(self._remove_container, directory))
        self._awaits_first_until = 0.0

    def _remove_container(self, directory: str) -> None:
        if container := self._containers.pop(directory, None):
            container.close()

    def _watch(self, descriptor: int, handler: Callable[[], None]) -> None:
        self._handlers[descriptor] = handler
        self._epoll.register(descriptor, select.EPOLLIN)

    def _unwatch(self, descriptor: int) -> None:
        if self._handlers.pop(descriptor, None):
            self._epoll.unregister(descriptor)


class _ContainerSockets:
    """One container's DNS sockets in the standby DNS process, and the Unix socket over which the daemon passes them."""

    def __init__(
        self,
        directory: str,
        listener: socket.socket,
        process: int,
        watch: Callable[[int, Callable[[], None]], None],
        forget: Callable[[int], None],
    ) -> None:
        self._directory = directory
        self._listener = listener
        self._process = process
        self._watch = watch
        self._unwatch = forget
        self.dns_sockets = DnsSocketHolder(
            lambda descriptor, handler: watch(descriptor, partial(self._run_in_task_dir, handler)), forget
        )
        watch(listener.fileno(), self._accept)

    def close(self) -> None:
        self._unwatch(self._process)
        os.close(self._process)
        self._unwatch(self._listener.fileno())
        self._listener.close()
        self.dns_sockets.close()

    def _run_in_task_dir(self, handler: Callable[[], None]) -> None:
        """Change to the task's state directory and call `handler`, because the paths of the DNS record files are relative to
        that directory.
        """
        try:
            os.chdir(self._directory)
        except OSError:
            self.dns_sockets.close()  # the task directory was removed, so no more queries will arrive
            return
        handler()

    def _accept(self) -> None:
        daemon, _ = self._listener.accept()
        daemon.settimeout(_REQUEST_TIMEOUT_SECONDS)
        try:
            request, sockets = receive_with_sockets(daemon, _REQUEST_BYTES)
            command, *resolvers = request.decode().split()
        except (OSError, ValueError):
            daemon.close()
            return
        if command == "lend":
            self.dns_sockets.lend(daemon, sockets, resolvers)
        else:
            self.dns_sockets.borrow(daemon)

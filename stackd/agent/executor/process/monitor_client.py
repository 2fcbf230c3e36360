"""The daemon's client for a monitor, the per-task process that supervises a task like a containerd shim. It starts the monitor,
sends requests and detects its exit, without polling or threads.

A monitor is created by a fork server (the zygote) and runs in its own session. A restarted daemon reconnects through the socket
in the task directory. A pidfd signals the monitor's exit, after which the exit record is final.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket

from stackd.agent.executor.monitor.plan import MonitorPlan, encode_plan
from stackd.agent.executor.process.zygote import Zygote
from stackd.agent.executor.task_dir import TaskDirectory
from stackd.net.control_socket import control_address
from stackd.util.syscalls import pidfd_open, pidfd_send_signal

_RESPONSE_BYTES = 4096


class MonitorGone(Exception):
    """The monitor process that supervised a task has exited. The task's exit status is in its state directory."""


class MonitorClient:
    """Client for the monitor process that supervises one task, whether this daemon or a previous one started it."""

    def __init__(self, directory: TaskDirectory, pidfd: int) -> None:
        self._directory = directory
        self._ended = asyncio.Event()
        self._pidfd = pidfd
        asyncio.get_running_loop().add_reader(self._pidfd, self._on_end)

    @classmethod
    async def spawn(cls, zygote: Zygote, directory: TaskDirectory, plan: MonitorPlan) -> tuple[MonitorClient, str]:
        """Start the process that will supervise a task (its monitor), send it the task's configuration, and return a client and
        the response.

        The response is `ready PID`, `refused TEXT`, `no-room TEXT` (disk full, retry later), or "" if the monitor died. Raises
        OSError if no monitor can be started.
        """
        ours, theirs = socket.socketpair()
        with ours:
            with theirs, open(directory.path / "faults", "wb") as faults:
                zygote.fork(directory.path, theirs, faults.fileno())
            ours.setblocking(False)
            spawned = cls(directory, await _pidfd_from(ours))
            try:
                return spawned, await _exchange(ours, encode_plan(plan))
            except BaseException:
                spawned.kill()  # otherwise the monitor would leak
                raise

    @classmethod
    def find(cls, directory: TaskDirectory) -> MonitorClient | None:
        """Return a client for the process that supervises the task with this state directory, or None if that process has
        exited.
        """
        pid = directory.monitor_pid()
        if not pid:
            return None
        try:
            found = cls(directory, pidfd_open(pid))
        except ProcessLookupError:
            return None
        if directory.monitor_pid() != pid:  # the monitor exited and its PID was reused between the checks
            found.close()
            return None
        return found

    @property
    def running(self) -> bool:
        return not self._ended.is_set()

    async def request(self, request: str) -> str:
        """Send a request, such as `start` or `status`, to the process that supervises the task, and return the response. Raises
        MonitorGone if it has exited.
        """
        try:
            with control_address(self._directory.path) as address, socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
                client.setblocking(False)
                await asyncio.get_running_loop().sock_connect(client, address)
                response = await _exchange(client, request.encode() + b"\n")
        except OSError as error:
            raise MonitorGone from error
        if not response:
            raise MonitorGone
        return response

    async def ended(self) -> None:
        """Wait until the process that supervises the task exits."""
        await self._ended.wait()

    def kill(self) -> None:
        """Kill the process that supervises the task, as a last resort. The task dies with it, and no exit status is saved."""
        if self.running:
            with contextlib.suppress(ProcessLookupError):  # it exited before the event loop noticed
                pidfd_send_signal(self._pidfd, signal.SIGKILL)

    def close(self) -> None:
        """Stop watching for the exit of the process that supervises the task, and leave it running."""
        if self._pidfd >= 0:
            asyncio.get_running_loop().remove_reader(self._pidfd)
            os.close(self._pidfd)
            self._pidfd = -1

    def _on_end(self) -> None:
        self.close()
        self._ended.set()


async def _pidfd_from(client: socket.socket) -> int:
    """Receive the pidfd of a task's supervising process from the fork server that has just created it."""
    loop = asyncio.get_running_loop()
    arrived = asyncio.Event()
    loop.add_reader(client, arrived.set)
    try:
        await arrived.wait()
    finally:
        loop.remove_reader(client)
    _, descriptors, _, _ = socket.recv_fds(client, _RESPONSE_BYTES, 1, socket.MSG_CMSG_CLOEXEC)
    if not descriptors:
        raise ConnectionError("failed to start a monitor process")
    return descriptors[0]


async def _exchange(client: socket.socket, data: bytes) -> str:
    """Send `data` and return one response line, or "" if the peer closes the connection."""
    loop = asyncio.get_running_loop()
    received = b""
    try:
        await loop.sock_sendall(client, data)
        while not received.endswith(b"\n"):
            chunk = await loop.sock_recv(client, _RESPONSE_BYTES)
            if not chunk:
                return ""
            received += chunk
    except ConnectionResetError, BrokenPipeError:
        return ""
    return received.decode(errors="replace").rstrip("\n")


async def ended_within(monitor: MonitorClient, seconds: float) -> bool:
    """Return True if the monitor has ended, or does so in time."""
    try:
        async with asyncio.timeout(seconds):
            await monitor.ended()
    except TimeoutError:
        return False
    return True

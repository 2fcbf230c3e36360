"""The daemon's end of a monitor: starting one, asking it, and knowing when it has ended. No polling, no thread.

A monitor is a child of the executor's zygote, in a session of its own; a later daemon reaches it through the socket in the
task's directory. Its end is told by a pidfd, after which the exit record is final.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket

from stackd.agent.executor.monitor.plan import Plan, encode_plan
from stackd.agent.executor.process.zygote import Zygote
from stackd.agent.executor.task_dir import TaskDirectory
from stackd.net.control_socket import control_address

_ANSWER_BYTES = 4096


class MonitorGone(Exception):
    """The monitor has ended; the task's directory says how the task did."""


class Monitor:
    """A living monitor, started here or found."""

    def __init__(self, directory: TaskDirectory, pidfd: int) -> None:
        self._directory = directory
        self._ended = asyncio.Event()
        self._pidfd = pidfd
        asyncio.get_running_loop().add_reader(self._pidfd, self._on_end)

    @classmethod
    async def spawn(cls, zygote: Zygote, directory: TaskDirectory, plan: Plan) -> tuple[Monitor, str]:
        """Start a monitor and hand it the plan; returns it with its word: `ready PID`, `refused TEXT`, `no-room TEXT` if
        that passes, or "" if it died. Raises OSError if none can be started."""
        ours, theirs = socket.socketpair()
        with ours:
            with theirs, open(directory.path / "faults", "wb") as faults:
                zygote.fork(directory.path, theirs, faults.fileno())
            ours.setblocking(False)
            spawned = cls(directory, await _pidfd_from(ours))
            try:
                return spawned, await _exchange(ours, encode_plan(plan))
            except BaseException:
                spawned.kill()  # nobody would know of it
                raise

    @classmethod
    def find(cls, directory: TaskDirectory) -> Monitor | None:
        """The monitor of an earlier daemon; None if it has ended."""
        pid = directory.monitor_pid()
        if not pid:
            return None
        try:
            found = cls(directory, os.pidfd_open(pid))
        except ProcessLookupError:
            return None
        if directory.monitor_pid() != pid:  # it ended, and the number was taken, between the two looks
            found.close()
            return None
        return found

    @property
    def running(self) -> bool:
        return not self._ended.is_set()

    async def ask(self, request: str) -> str:
        """The monitor's answer to one request; raises MonitorGone."""
        try:
            with control_address(self._directory.path) as address, socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
                client.setblocking(False)
                await asyncio.get_running_loop().sock_connect(client, address)
                answer = await _exchange(client, request.encode() + b"\n")
        except OSError as error:
            raise MonitorGone from error
        if not answer:
            raise MonitorGone
        return answer

    async def ended(self) -> None:
        """Return when it has ended."""
        await self._ended.wait()

    def kill(self) -> None:
        """The last resort: end the monitor itself; its task ends with it, without an exit record."""
        if self.running:
            with contextlib.suppress(ProcessLookupError):  # it has ended, and the loop hasn't noticed yet
                signal.pidfd_send_signal(self._pidfd, signal.SIGKILL)

    def close(self) -> None:
        """Stop watching; the monitor lives on."""
        if self._pidfd >= 0:
            asyncio.get_running_loop().remove_reader(self._pidfd)
            os.close(self._pidfd)
            self._pidfd = -1

    def _on_end(self) -> None:
        self.close()
        self._ended.set()


async def _pidfd_from(client: socket.socket) -> int:
    """The process that a zygote has made for us."""
    loop = asyncio.get_running_loop()
    arrived = asyncio.Event()
    loop.add_reader(client, arrived.set)
    try:
        await arrived.wait()
    finally:
        loop.remove_reader(client)
    _, descriptors, _, _ = socket.recv_fds(client, _ANSWER_BYTES, 1, socket.MSG_CMSG_CLOEXEC)
    if not descriptors:
        raise ConnectionError("no monitor can be started")
    return descriptors[0]


async def _exchange(client: socket.socket, data: bytes) -> str:
    """Send `data` and read one line; "" if the other side closes instead."""
    loop = asyncio.get_running_loop()
    received = b""
    try:
        await loop.sock_sendall(client, data)
        while not received.endswith(b"\n"):
            chunk = await loop.sock_recv(client, _ANSWER_BYTES)
            if not chunk:
                return ""
            received += chunk
    except (ConnectionResetError, BrokenPipeError):
        return ""
    return received.decode(errors="replace").rstrip("\n")

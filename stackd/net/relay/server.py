"""The relay process for a group of tasks that share ports. It outlives the daemon, and exits after the last task.

The daemon sends the complete configuration over a Unix socket, as lines `PROTOCOL PORT ADDRESS TARGET...`. ADDRESS is `-` for
all host addresses. A TARGET is `ADDRESS:PORT`, prefixed with `!` if it gets no new clients. The response is `ok PID`, or
`unusable PORT/PROTOCOL ERRNO`, in which case nothing has changed.
"""

from __future__ import annotations

import os
import select
import signal
import socket
import time

from stackd.net.relay.loop import Loop
from stackd.net.relay.shared_port import Door
from stackd.net.relay.sockets import allowed_files

TYPE_CHECKING = False
if TYPE_CHECKING:
    from stackd.net.relay.loop import Target
    from stackd.net.relay.streams import Stream

    Key = tuple[str, str, str]
    Wanted = dict[Key, tuple[list[Target], list[Target]]]

LAST_WORDS_SECONDS = 2.0
"""Time allowed for delivering the last task's remaining data to its clients before the relay exits."""

_LOOK_SECONDS = 10.0
_LISTEN_SECONDS = 1.0
"""Timeout for reading a control request. The daemon sends each request in one piece."""

_RECEIVE_BYTES = 1 << 16


def main(control: socket.socket) -> None:
    """Run the relay until it has no ports left. `control` is the listening socket for the daemon's requests."""
    for number in (signal.SIGHUP, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)
    server = Server(control)
    while server.is_needed:
        server.turn()


class Server:
    """The published ports and the control socket of one relay process."""

    def __init__(self, control: socket.socket) -> None:
        self._loop = Loop(allowed_files())
        self._doors: dict[Key, Door] = {}
        self._streams: set[Stream] = set()
        self._looked = time.monotonic()
        self._idle_since = self._looked
        self._has_served = False
        self._control = control
        control.setblocking(False)
        self._loop.watch(control.fileno(), select.EPOLLIN, self._hear)

    @property
    def is_needed(self) -> bool:
        """Return True while the relay has ports, or is still delivering data to its last clients."""
        if self._doors:
            return os.stat(".").st_nlink > 0  # exit if the data directory was deleted, since no daemon will stop us
        patient = time.monotonic() - self._idle_since < LAST_WORDS_SECONDS
        return patient and (any(stream.task_speaks for stream in self._streams) or not self._has_served)

    def turn(self) -> None:
        """Run one iteration of the event loop, and expire idle UDP clients."""
        self._loop.turn(_LOOK_SECONDS if self._doors else 0.1)
        now = time.monotonic()
        if now - self._looked >= _LOOK_SECONDS:
            self._looked = now
            for door in self._doors.values():
                door.expire(now)

    def _hear(self, events: int) -> None:
        try:
            daemon, _ = self._control.accept()
        except OSError:
            return
        with daemon:
            daemon.settimeout(_LISTEN_SECONDS)
            try:
                daemon.sendall(self._lead(_wanted(_all_of(daemon))).encode())
            except (OSError, ValueError):
                pass  # the daemon disconnected mid-request, and will retry

    def _lead(self, wanted: Wanted) -> str:
        fresh: dict[Key, Door] = {}
        for key in wanted.keys() - self._doors.keys():
            protocol, port, host_ip = key
            try:
                fresh[key] = Door(self._loop, self._streams, protocol, int(port), "" if host_ip == "-" else host_ip)
            except OSError as error:
                for door in fresh.values():
                    door.close()
                return f"unusable {port}/{protocol} {error.errno}"
        self._doors |= fresh
        for key in self._doors.keys() - wanted.keys():
            self._doors.pop(key).close()
        for key, (open, closing) in wanted.items():
            self._doors[key].lead(open, closing)
        self._has_served, self._idle_since = True, time.monotonic()
        return f"ok {os.getpid()}"


def _all_of(daemon: socket.socket) -> str:
    said = b""
    while data := daemon.recv(_RECEIVE_BYTES):
        said += data
    return said.decode()


def _wanted(text: str) -> Wanted:
    wanted: Wanted = {}
    if not text.endswith("\n"):
        raise ValueError("incomplete relay control request")
    for line in text.splitlines():
        if not line:
            continue
        protocol, port, host_ip, *targets = line.split()
        open = [_target(one) for one in targets if not one.startswith("!")]
        closing = [_target(one[1:]) for one in targets if one.startswith("!")]
        wanted[protocol, port, host_ip] = open, closing
    return wanted


def _target(text: str) -> Target:
    address, _, port = text.rpartition(":")
    return address, int(port)

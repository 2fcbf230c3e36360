"""A relay as a process of its own, for the tasks that share ports: it outlives the daemon, and ends with the last of them.

The daemon says over a unix socket what all its ports lead to, as lines `PROTOCOL PORT ADDRESS TARGET...` up to the end of
the message: ADDRESS is `-` for all of the host, a TARGET is `ADDRESS:PORT`, with `!` before it if it takes no new clients.
The answer is `ok PID`, or `unusable PORT/PROTOCOL ERRNO`, and then nothing has changed.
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
"""How long clients may take to hear what the last task said before it ended."""

_LOOK_SECONDS = 10.0
_LISTEN_SECONDS = 1.0
"""The daemon says all that it has to say at once."""

_RECEIVE_BYTES = 1 << 16


def main(control: socket.socket) -> None:
    """Serve until there is nothing more to serve. `control` is where the daemon asks."""
    for number in (signal.SIGHUP, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)
    server = Server(control)
    while server.is_needed:
        server.turn()


class Server:
    """The doors of one relay."""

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
        """With no port left it ends, as soon as its clients have heard all."""
        if self._doors:
            return os.stat(".").st_nlink > 0  # else its data directory was removed, and nobody will ever tell
        patient = time.monotonic() - self._idle_since < LAST_WORDS_SECONDS
        return patient and (any(stream.task_speaks for stream in self._streams) or not self._has_served)

    def turn(self) -> None:
        """Wait for something to happen, and see to it."""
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
                pass  # it has gone in the middle, and will come again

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
        raise ValueError("the message has no end")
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

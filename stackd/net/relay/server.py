"""The userspace proxy process (relay) that forwards published ports to a group of tasks that share them. It outlives the
daemon, and exits after the last task.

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

from stackd.net.relay.loop import EpollLoop
from stackd.net.relay.shared_port import RelayPort
from stackd.net.relay.sockets import raise_file_limit

TYPE_CHECKING = False
if TYPE_CHECKING:
    from stackd.net.relay.loop import Target
    from stackd.net.relay.streams import TcpStream

    Key = tuple[str, str, str]
    RelayConfig = dict[Key, tuple[list[Target], list[Target]]]

LINGER_SECONDS = 2.0
"""Time for which the port-forwarding proxy keeps running after its last task is gone, to deliver that task's remaining data to
clients.
"""

_EXPIRY_INTERVAL_SECONDS = 10.0
_REQUEST_TIMEOUT_SECONDS = 1.0
"""Timeout for reading a control request. The daemon sends each request in one piece."""

_RECEIVE_BYTES = 1 << 16


def main(control: socket.socket) -> None:
    """Run the port-forwarding relay until it has no ports left. `control` is the listening socket for the daemon's requests."""
    for number in (signal.SIGHUP, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)
    server = RelayServer(control)
    while server.is_needed:
        server.run_once()


class RelayServer:
    """A userspace proxy that forwards published host ports to tasks, and receives its configuration from the daemon on a
    control socket.
    """

    def __init__(self, control: socket.socket) -> None:
        self._loop = EpollLoop(raise_file_limit())
        self._ports: dict[Key, RelayPort] = {}
        self._streams: set[TcpStream] = set()
        self._expired_at = time.monotonic()
        self._idle_since = self._expired_at
        self._has_served = False
        self._control = control
        control.setblocking(False)
        self._loop.watch(control.fileno(), select.EPOLLIN, self._handle_request)

    @property
    def is_needed(self) -> bool:
        """Return True while the port-forwarding relay has published ports, or is still delivering data to its last clients."""
        if self._ports:
            return os.stat(".").st_nlink > 0  # exit if the data directory was deleted, since no daemon will stop us
        is_lingering = time.monotonic() - self._idle_since < LINGER_SECONDS
        return is_lingering and (any(stream.has_task_output for stream in self._streams) or not self._has_served)

    def run_once(self) -> None:
        """Run one iteration of the event loop, and expire idle UDP clients."""
        self._loop.run_once(_EXPIRY_INTERVAL_SECONDS if self._ports else 0.1)
        now = time.monotonic()
        if now - self._expired_at >= _EXPIRY_INTERVAL_SECONDS:
            self._expired_at = now
            for shared_port in self._ports.values():
                shared_port.expire(now)

    def _handle_request(self, events: int) -> None:
        try:
            daemon, _ = self._control.accept()
        except OSError:
            return
        with daemon:
            daemon.settimeout(_REQUEST_TIMEOUT_SECONDS)
            try:
                daemon.sendall(self._configure(_parse_config(_read_request(daemon))).encode())
            except (OSError, ValueError):
                pass  # the daemon disconnected mid-request, and will retry

    def _configure(self, config: RelayConfig) -> str:
        fresh: dict[Key, RelayPort] = {}
        for key in config.keys() - self._ports.keys():
            protocol, port, host_ip = key
            try:
                fresh[key] = RelayPort(self._loop, self._streams, protocol, int(port), "" if host_ip == "-" else host_ip)
            except OSError as error:
                for shared_port in fresh.values():
                    shared_port.close()
                return f"unusable {port}/{protocol} {error.errno}"
        self._ports |= fresh
        for key in self._ports.keys() - config.keys():
            self._ports.pop(key).close()
        for key, (open, closing) in config.items():
            self._ports[key].set_targets(open, closing)
        self._has_served, self._idle_since = True, time.monotonic()
        return f"ok {os.getpid()}"


def _read_request(daemon: socket.socket) -> str:
    request = b""
    while data := daemon.recv(_RECEIVE_BYTES):
        request += data
    return request.decode()


def _parse_config(text: str) -> RelayConfig:
    config: RelayConfig = {}
    if not text.endswith("\n"):
        raise ValueError("incomplete relay control request")
    for line in text.splitlines():
        if not line:
            continue
        protocol, port, host_ip, *targets = line.split()
        open = [_target(one) for one in targets if not one.startswith("!")]
        closing = [_target(one[1:]) for one in targets if one.startswith("!")]
        config[protocol, port, host_ip] = open, closing
    return config


def _target(text: str) -> Target:
    address, _, port = text.rpartition(":")
    return address, int(port)

"""Client for the DNS keeper (`stackd.agent.executor.keeper`), the process that serves container DNS while the daemon is down.

The keeper starts with the first container that uses stackd's DNS, outlives the daemon, and exits after the last container.
"""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

from stackd.agent.executor import keeper
from stackd.agent.executor.monitor.dns_sockets import send_with_sockets
from stackd.net.control_socket import CONTROL, control_address

_SCRIPT = str(Path(keeper.__file__).with_name("__main__.py"))
_TIMEOUT_SECONDS = 5.0
_RESPONSE = b"ok\n"
_BACKLOG = 16


class DnsKeeperClient:
    """Starts and controls the DNS keeper, the helper process that serves container DNS while the daemon is down. Thread-safe.

    Its socket is in `directory`, which is created on demand.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lock = threading.Lock()

    def keep(self, task: Path, pid: int) -> None:
        """Register a container with the helper process that answers its DNS queries while the daemon is down, until process
        `pid` exits. Raises OSError.

        The helper listens on a Unix socket in the directory `task`, through which the daemon hands over and fetches the
        container's DNS sockets.
        """
        with self._lock, _listening(task) as listener:
            request = f"keep {pid} {task}".encode()
            try:
                self._request(request, [listener])
            except FileNotFoundError, ConnectionError:
                self._start()
                self._request(request, [listener])

    def drop(self, task: Path) -> None:
        """Tell the fallback DNS helper process to forget a task that has exited. Unknown tasks are ignored."""
        with self._lock, contextlib.suppress(OSError):
            self._request(f"drop {task}".encode(), [])

    def _request(self, request: bytes, sockets: list[socket.socket]) -> None:
        with control_address(self._directory) as address, socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
            client.settimeout(_TIMEOUT_SECONDS)
            client.connect(address)
            send_with_sockets(client, request, sockets)
            if client.recv(len(_RESPONSE)) != _RESPONSE:
                raise ConnectionError("the helper process that serves container DNS has exited")

    def _start(self) -> None:
        """Start the helper process that serves DNS while the daemon is down. Its socket is created first, so requests can be
        sent immediately.
        """
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with _listening(self._directory) as control, open(self._directory / "faults", "wb") as faults:
            process = subprocess.Popen(
                [sys.executable, "-I", "-S", "-X", "utf8", _SCRIPT, str(self._directory)],
                stdin=control.fileno(),
                stdout=faults,
                stderr=faults,
                cwd=self._directory,
                env={name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ},
                start_new_session=True,
            )
        threading.Thread(target=process.wait, name="DNS keeper", daemon=True).start()  # reap the child process


@contextlib.contextmanager
def _listening(directory: Path) -> Iterator[socket.socket]:
    """Yield a listening Unix socket named `control` in `directory`, replacing any existing one."""
    with control_address(directory) as address, socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
        (directory / CONTROL).unlink(missing_ok=True)
        listener.bind(address)
        listener.listen(_BACKLOG)
        yield listener

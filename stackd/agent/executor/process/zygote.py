"""Client for the fork server (`monitor.zygote`) that creates each task's supervising process. The server is started for the
first task and restarted if it dies.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

from stackd.agent.executor import monitor

_SCRIPT = str(Path(monitor.__file__).with_name("__main__.py"))

_NAME_PLACEHOLDER = "-" * 64
"""Placeholder argument that reserves space in the command line of a task's supervising process, later overwritten with the name
of the task's directory.
"""

_TIMEOUT_SECONDS = 10.0
"""Timeout for sending a request to the server that forks each task's supervising process, and for waiting for that server to
exit.
"""


class Zygote:
    """Client for the fork server that creates one supervising process, like a containerd shim, for each task directory under
    `tasks`.
    """

    def __init__(self, tasks: Path) -> None:
        self._tasks = tasks
        self._process: subprocess.Popen[bytes] | None = None
        self._requests: socket.socket | None = None

    def fork(self, directory: Path, daemon: socket.socket, faults: int) -> None:
        """Fork the process that will supervise the task in `directory`. It communicates over the socket `daemon`, where its PID
        is the first message, and writes its errors to the descriptor `faults`. Raises OSError.
        """
        request = os.fsencode(directory)
        descriptors = [daemon.fileno(), faults]
        if self._requests is not None:
            try:
                socket.send_fds(self._requests, [request], descriptors)
                return
            except ConnectionError:
                self.close()  # the zygote has died
        socket.send_fds(self._start(), [request], descriptors)

    def close(self) -> None:
        """Stop the fork server. The task-supervising processes that it created keep running."""
        if self._requests is not None:
            self._requests.close()
        if self._process is not None:
            self._process.wait(_TIMEOUT_SECONDS)
        self._requests = self._process = None

    def _start(self) -> socket.socket:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        ours.settimeout(_TIMEOUT_SECONDS)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", "-X", "utf8", _SCRIPT, f"{self._tasks}/{_NAME_PLACEHOLDER}"],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                env={name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ},
                start_new_session=True,
            )
        self._requests = ours
        return ours

"""The daemon's end of the parent of monitors (`monitor.zygote`): started with the first task, and anew if it has died."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

from stackd.agent.executor import monitor

_SCRIPT = str(Path(monitor.__file__).with_name("__main__.py"))

_NAME_ROOM = "-" * 64
"""Keeps room for the name of a task's directory in the command line of its monitor."""

_SECONDS = 10.0
"""For a request to be taken, and for the end."""


class Zygote:
    """Has monitors forked for the tasks whose directories are in `tasks`."""

    def __init__(self, tasks: Path) -> None:
        self._tasks = tasks
        self._process: subprocess.Popen[bytes] | None = None
        self._requests: socket.socket | None = None

    def fork(self, directory: Path, daemon: socket.socket, faults: int) -> None:
        """Have a monitor made that talks to us over `daemon`; the first thing it says there is which process it is. Raises
        OSError."""
        request = os.fsencode(directory)
        descriptors = [daemon.fileno(), faults]
        if self._requests is not None:
            try:
                socket.send_fds(self._requests, [request], descriptors)
                return
            except ConnectionError:
                self.close()  # somebody has ended it
        socket.send_fds(self._start(), [request], descriptors)

    def close(self) -> None:
        """End it; the monitors live on."""
        if self._requests is not None:
            self._requests.close()
        if self._process is not None:
            self._process.wait(_SECONDS)
        self._requests = self._process = None

    def _start(self) -> socket.socket:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        ours.settimeout(_SECONDS)
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", "-X", "utf8", _SCRIPT, f"{self._tasks}/{_NAME_ROOM}"],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                env={name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ},
                start_new_session=True,
            )
        self._requests = ours
        return ours

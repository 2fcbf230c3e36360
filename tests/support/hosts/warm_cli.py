"""Runs `stackd` commands in forks of a process that has imported them, because imports are most of a command's CPU time.

A fork runs the real `main`, with its own environment, directory, network namespace and output. The first use of each command
is a new process, so that its imports are tested too.
"""

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

from stackd.util.syscalls import memfd_create

START_SECONDS = 0.25
"""About as long as the imports take. A fork waits instead, so that commands follow each other as they do for users."""

_FORKER = Path(__file__).with_name("cli_forker.py")
_NEVER_FORKED = {"up", "daemon", "doctor"}
"""These configure or examine their own process."""
_READ_AT_START = ("PYTHON", "LD_", "LC_", "LANG", "TZ")
"""Prefixes of the variables that have no effect on a process that already runs."""


class WarmCli:
    """It runs nothing outside `enabled`, so benchmarks time new processes."""

    def __init__(self):
        self._is_enabled = False
        self._in_use = threading.Lock()
        self._seen = set()
        self._environment = {}
        self._forker = None
        self._socket = None

    @contextlib.contextmanager
    def enabled(self):
        self._environment = dict(os.environ)
        self._is_enabled = True
        try:
            yield
        finally:
            self._is_enabled = False
            self._stop()

    def run(self, prefix, command, environment, seconds):
        """Return the exit code and both outputs, or None if the command needs a new process. Raises TimeoutExpired."""
        namespace = _network_namespace(prefix)
        if not self._is_enabled or namespace is None or len(command) < 2 or command[1] in _NEVER_FORKED:
            return None
        if _start_variables(environment) != _start_variables(self._environment):
            return None
        if command[1] not in self._seen:
            self._seen.add(command[1])
            return None
        if not self._in_use.acquire(blocking=False):
            return None
        try:
            return self._fork(namespace, command, environment, seconds)
        except BaseException:
            self._stop()
            raise
        finally:
            self._in_use.release()

    def _fork(self, namespace, command, environment, seconds):
        if self._forker is None:
            self._start()
        time.sleep(START_SECONDS)
        request = json.dumps({"command": command, "environment": environment, "directory": os.getcwd()})
        with _output_file() as out, _output_file() as err, open(namespace) as network:
            self._socket.settimeout(seconds)
            socket.send_fds(self._socket, [request.encode()], [out.fileno(), err.fileno(), network.fileno()])
            try:
                code = self._socket.recv(16)
            except TimeoutError:
                raise subprocess.TimeoutExpired(command, seconds, _text_of(out).encode(), _text_of(err).encode()) from None
            assert code, f"{_FORKER.name} has exited"
            return int(code), _text_of(out), _text_of(err)

    def _start(self):
        self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        command = [sys.executable, "-P", _FORKER]
        with theirs:
            self._forker = subprocess.Popen(
                command, stdin=theirs, stdout=subprocess.DEVNULL, cwd="/", env=self._environment, process_group=0
            )

    def _stop(self):
        """End the forker, and any command that still runs."""
        forker, self._forker = self._forker, None
        if forker is not None:
            os.killpg(forker.pid, signal.SIGKILL)
            forker.wait()
            self._socket.close()


def _network_namespace(prefix):
    """Return the path of the namespace in which a command prefix runs its command, or None if the prefix does more."""
    if not prefix:
        return "/proc/thread-self/ns/net"
    found = re.fullmatch(r"nsenter --net=(\S+)", " ".join(prefix))
    return found[1] if found else None


def _start_variables(environment):
    return {name: value for name, value in environment.items() if name.startswith(_READ_AT_START)}


def _output_file():
    """Return a file in memory, since some tests fill the disk of the temporary directory."""
    return open(memfd_create("output"), "w+")


def _text_of(file):
    file.seek(0)
    return file.read()


WARM_CLI = WarmCli()

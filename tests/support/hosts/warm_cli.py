"""Runs `stackd` commands and daemons in forks of a process that has imported them, because imports are most of a start.

A fork runs the real `main`, with its own environment, directory, network namespace, host name and output. The first use of each
command, including `up` and `daemon`, is a new process, so that its imports are tested too.
"""

import contextlib
import json
import os
import re
import select
import signal
import socket
import subprocess
import sys
import threading
from pathlib import Path

from stackd.util.syscalls import memfd_create

START_SECONDS = 0.25
"""About as long as a command's imports take. A fork waits instead, so that commands follow each other as they do for users."""
RESTART_SECONDS = 1.0
"""The same for a daemon that has run before, so that other nodes notice its absence."""
FORK_SECONDS = 120.0
"""Timeout for a fork, including the imports before the first one."""
HASH_SEEDS = 3
"""Number of forkers for daemons. Forks of one share its hash seed, which would hide results that depend on a set's order."""

_FORKER = Path(__file__).with_name("cli_forker.py")
_PADDING = " " * 1000
_NEVER_FORKED = {"up", "daemon", "doctor"}
"""As commands, these configure or examine their own process."""
_READ_AT_START = ("PYTHON", "LD_", "LC_", "LANG", "TZ", "MALLOC_", "GLIBC_", "OPENSSL_", "GRPC_ENABLE_FORK_SUPPORT")
"""Prefixes of the variables that have no effect on a process that already runs."""


class ForkFailed(Exception):
    """A forker has not started a fork, or has lost it. Its traceback is in the test's error output."""


class Fork:
    """A forked process, with the methods of `subprocess.Popen` for waiting and signals."""

    def __init__(self, command, answers):
        self.args = command
        self.returncode = None
        self._answers = answers
        self._reading = threading.Lock()
        answers.settimeout(FORK_SECONDS)
        try:
            self.pid = self._read("pid")
        except BaseException:
            answers.close()  # a fork that is still being set up then fails to report its PID, and exits
            raise

    def poll(self):
        with self._reading:
            if self.returncode is None and self._has_answer(0):
                self.returncode = self._read("exit")
                self._answers.shutdown(socket.SHUT_WR)
                self._answers.recv(1)  # ends when the zombie is gone
                self._answers.close()
        return self.returncode

    def wait(self, timeout=None):
        with contextlib.suppress(ValueError):  # the exit code has been read, and the socket is closed
            self._has_answer(timeout)
        if self.poll() is None:
            raise subprocess.TimeoutExpired(self.args, timeout)
        return self.returncode

    def send_signal(self, number):
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self):
        self.send_signal(signal.SIGKILL)

    def _has_answer(self, seconds):
        poller = select.poll()  # select() fails for high descriptors
        poller.register(self._answers, select.POLLIN)
        return bool(poller.poll(None if seconds is None else seconds * 1000))

    def _read(self, expected):
        try:
            answer = self._answers.recv(32).decode()
        except OSError as error:
            answer = str(error)
        kind, _, number = answer.partition(" ")
        if kind != expected:
            raise ForkFailed(f"cannot fork {' '.join(self.args)}: expected `{expected} N` from the forker, but got {answer!r}")
        return int(number)


class _Forker:
    """A running `cli_forker.py`."""

    def __init__(self, kind, environment):
        self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        command = [sys.executable, "-P", _FORKER, kind, _PADDING]
        with theirs:
            self._process = subprocess.Popen(
                command, stdin=theirs, stdout=subprocess.DEVNULL, cwd="/", env=environment, start_new_session=True
            )

    def fork(self, request, namespace, out, err):
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs, open(namespace) as network:
            descriptors = [file.fileno() for file in (theirs, out, err, network)]
            try:
                socket.send_fds(self._socket, [json.dumps(request).encode()], descriptors)
            except OSError as error:
                raise ForkFailed(f"cannot send a request to {_FORKER.name}: {error}") from error
        return Fork(request["command"], ours)

    def stop(self):
        """End the forker, and any command that still runs. A daemon has its own session, and is ended by its node."""
        os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        self._socket.close()


class WarmCli:
    """It runs nothing outside `enabled`, so benchmarks time new processes."""

    def __init__(self):
        self.forks_daemons = True
        self._is_enabled = False
        self._seen = set()
        self._queue = None
        self._environment = {}
        self._forkers = {}
        self._starting = threading.Lock()

    @contextlib.contextmanager
    def enabled(self, queue=None):
        """Fork within the block. Runs that share a `FileQueue` also share the first use of each command."""
        self._queue = queue
        self._environment = dict(os.environ)
        self._is_enabled = True
        try:
            yield
        finally:
            self._is_enabled = False
            while self._forkers:
                self._forkers.popitem()[1].stop()

    def run(self, prefix, command, environment, seconds):
        """Return the exit code and both outputs, or None if the command needs a new process. Raises TimeoutExpired."""
        if len(command) < 2 or command[1] in _NEVER_FORKED or self._needs_new_process(prefix, command, environment):
            return None
        request = _request(command, environment, delay_seconds=START_SECONDS)
        with _output_file() as out, _output_file() as err:
            fork = self._forker("commands").fork(request, _network_namespace(prefix), out, err)
            try:
                return fork.wait(seconds), _text_of(out), _text_of(err)
            except subprocess.TimeoutExpired:
                error = subprocess.TimeoutExpired(command, seconds, _text_of(out).encode(), _text_of(err).encode())
                error.add_note(f"It had printed:\n{error.stdout.decode()}{error.stderr.decode()}")
                raise error from None
            finally:
                fork.kill()
                fork.wait()

    def start_daemon(self, prefix, command, environment, log, *, hostname="", host_number=0, earlier_starts=0):
        """Fork a daemon into its own session, or return None if it needs a new process. Raises ForkFailed.

        Its hash seed differs from that of its previous start, and at first from those of the next two hosts.
        """
        if not self.forks_daemons or self._needs_new_process(prefix, command, environment):
            return None
        delay_seconds = RESTART_SECONDS if earlier_starts else 0
        request = _request(command, environment, delay_seconds=delay_seconds, hostname=hostname, new_session=True)
        forker = self._forker("daemons", (host_number + earlier_starts) % HASH_SEEDS)
        return forker.fork(request, _network_namespace(prefix), log, log)

    def _needs_new_process(self, prefix, command, environment):
        if not self._is_enabled or _network_namespace(prefix) is None:
            return True
        if _start_variables(environment) != _start_variables(self._environment):
            return True
        if command[1] in self._seen:
            return False
        self._seen.add(command[1])
        return self._queue is None or self._queue.take(f"stackd {command[1]}")

    def _forker(self, kind, number=0):
        """Return a forker that has inherited what a new process would inherit now."""
        key = (kind, number, _inherited_state())
        with self._starting:
            if key not in self._forkers:
                self._forkers[key] = _Forker(kind, self._environment)
            return self._forkers[key]


def _request(command, environment, *, delay_seconds, hostname="", new_session=False):
    return {
        "command": command,
        "environment": environment,
        "directory": os.getcwd(),
        "hostname": hostname,
        "new_session": new_session,
        "delay_seconds": delay_seconds,
    }


def _network_namespace(prefix):
    """Return the path of the namespace in which a command prefix runs its command, or None if the prefix does more."""
    if not prefix:
        return "/proc/thread-self/ns/net"
    found = re.fullmatch(r"nsenter --net=(\S+)", " ".join(prefix))
    return found[1] if found else None


def _inherited_state():
    """Return what a child gets from this thread and a request doesn't bring, such as the user, limits and other namespaces."""
    thread = Path("/proc/thread-self")
    status = re.findall(r"(?m)^(?:Umask|Uid|Gid|Groups|SigBlk|SigIgn|CapBnd):.*", (thread / "status").read_text())
    files = [(thread / name).read_text() for name in ("limits", "cgroup", "oom_score_adj")]
    namespaces = [os.readlink(thread / "ns" / kind) for kind in ("mnt", "pid", "user", "uts", "ipc")]
    return (*status, *files, *namespaces)


def _start_variables(environment):
    return {name: value for name, value in environment.items() if name.startswith(_READ_AT_START)}


def _output_file():
    """Return a file in memory, since some tests fill the disk of the temporary directory."""
    return open(memfd_create("output"), "w+")


def _text_of(file):
    file.seek(0)
    return file.read()


WARM_CLI = WarmCli()

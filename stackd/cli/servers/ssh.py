"""Runs commands on a host with the user's `ssh` and its settings."""

from __future__ import annotations

import os
import shlex
import subprocess
import tempfile
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

from stackd.api.transport.ssh_tunnel import FORWARDING_ONLY, tunnel_to
from stackd.base.errors import StackdError, Unavailable
from stackd.util.exit_command import ExitCommand
from stackd.util.ssh import read_settings
from stackd.util.threads import run_detached

_SSH_FAILED = 255
_PROBE_SECONDS = 20
_LOGOUT_SECONDS = 10
_KEPT_LINES = 10
_IDLE_SECONDS = 600
"""Time after which an unused connection ends."""


class SshConnection:
    """One login that all commands share. Otherwise each would ask for the password, and `ufw limit` would refuse the sixth."""

    def __init__(self, destination: str, error_code: str) -> None:
        self._error_code = error_code
        self._destination = destination
        self.settings = read_settings(destination)
        folder = tempfile.mkdtemp(prefix="stackd-", dir="/tmp")  # $TMPDIR may be too long for a socket
        self._socket = f"{folder}/ssh"
        self._logout = ExitCommand('ssh -S "$1/ssh" -O exit -- "$2"; command -p rm -rf -- "$1"', folder, destination)
        tunnel_to(destination).shared_socket = self._socket
        self._options = ["-T", "-oConnectTimeout=20", "-oServerAliveInterval=30", "-oRemoteCommand=none"]
        if "controlpath" not in self.settings:  # otherwise the user already shares connections
            self._options += ["-oControlMaster=auto", f"-oControlPath={self._socket}", f"-oControlPersist={_IDLE_SECONDS}"]

    def run(self, *command: str, stdin: str | bytes = "") -> subprocess.CompletedProcess[str]:
        """Run a command, whatever its exit code. Raises StackdError if the host can't be reached."""
        with self._start(command, stdin, errors_to=subprocess.PIPE) as process:
            printed, errors = process.communicate()
        done = subprocess.CompletedProcess(command, process.returncode, printed, errors)
        if done.returncode == _SSH_FAILED:
            message = f"cannot reach {self._destination}: {error_text(done)}"
            raise Unavailable(self._error_code, message, hint=f"make `ssh {self._destination}` work first")
        return done

    def follow(self, *command: str, stdin: bytes, on_line: Callable[[str], bool]) -> tuple[int, list[str]]:
        """Run a long command. Return its exit code, and the last lines for which `on_line` has returned False."""
        last_lines: deque[str] = deque(maxlen=_KEPT_LINES)
        with self._start(command, stdin, errors_to=subprocess.STDOUT) as process:
            assert process.stdout is not None
            for line in map(str.rstrip, process.stdout):
                if not on_line(line):
                    last_lines.append(line)
        if process.returncode == _SSH_FAILED:
            message = f"lost the connection to {self._destination}"
            raise Unavailable(self._error_code, message, hint="repeat the command, which continues")
        return process.returncode, list(last_lines)

    def forbids_forwarding(self, address: str) -> bool:
        """Return True if sshd says that it won't connect to an address. A shared login wouldn't pass on the reason."""
        command = ["ssh", *FORWARDING_ONLY, "-oControlPath=none", "-oBatchMode=yes", "-W", address, "--", self._destination]
        try:
            done = subprocess.run(
                command, input=b"", capture_output=True, check=False, timeout=_PROBE_SECONDS, start_new_session=True
            )
        except subprocess.TimeoutExpired:
            return False
        return b"administratively prohibited" in done.stderr

    def disconnect(self) -> None:
        """End the login, so that the next command starts another. One to a host that has gone away would hang."""
        tunnel_to(self._destination).close()
        command = ["ssh", *self._options, "-O", "exit", "--", self._destination]
        with suppress(subprocess.TimeoutExpired):
            subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False, timeout=_LOGOUT_SECONDS)

    def close(self) -> None:
        tunnel_to(self._destination).close()
        self._logout.run_now()

    @contextmanager
    def _start(self, command: Sequence[str], stdin: str | bytes, *, errors_to: int) -> Iterator[subprocess.Popen[str]]:
        arguments = ["ssh", *self._options, "--", self._destination, shlex.join(command)]
        reader, writer = os.pipe()
        run_detached(lambda: _feed(writer, stdin), "ssh-stdin")
        try:
            process = subprocess.Popen(arguments, stdin=reader, stdout=subprocess.PIPE, stderr=errors_to, errors="replace")
        except OSError as error:
            hint = "install an OpenSSH client"
            raise StackdError(self._error_code, f"cannot run ssh: {error.strerror}", hint=hint) from error
        finally:
            os.close(reader)
        with process:
            try:
                yield process
            except BaseException:
                process.kill()
                raise


def _feed(pipe: int, data: str | bytes) -> None:
    if isinstance(data, str):
        data = data.encode()
    with suppress(BrokenPipeError), open(pipe, "wb") as file:  # the command needn't read it all
        file.write(data)


def error_text(done: subprocess.CompletedProcess[str]) -> str:
    """Return a failed command's error output as one line."""
    return " ".join(done.stderr.split()) or f"exit code {done.returncode}"

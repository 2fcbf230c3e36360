"""Runs commands on a host with the user's `ssh` and its settings."""

from __future__ import annotations

import shlex
import subprocess
import tempfile

from stackd.api.transport.ssh_tunnel import FORWARDING_ONLY, tunnel_to
from stackd.base.errors import StackdError, Unavailable
from stackd.util.exit_command import ExitCommand
from stackd.util.ssh import read_settings

_SSH_FAILED = 255
_PROBE_SECONDS = 20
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

    def run(self, *command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run a command, whatever its exit code. Raises StackdError if the host can't be reached."""
        return self._ssh(*self._options, "--", self._destination, shlex.join(command), stdin=stdin)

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

    def close(self) -> None:
        tunnel_to(self._destination).close()
        self._logout.run_now()

    def _ssh(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        done = self._run_ssh(*arguments, stdin=stdin)
        if done.returncode == _SSH_FAILED:
            message = f"cannot reach {self._destination}: {error_text(done)}"
            raise Unavailable(self._error_code, message, hint=f"make `ssh {self._destination}` work first")
        return done

    def _run_ssh(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        command = ["ssh", *arguments]
        try:
            return subprocess.run(command, input=stdin, capture_output=True, text=True, errors="replace", check=False)
        except OSError as error:
            raise StackdError(
                self._error_code, f"cannot run ssh: {error.strerror}", hint="install an OpenSSH client"
            ) from error


def error_text(done: subprocess.CompletedProcess[str]) -> str:
    """Return a failed command's error output as one line."""
    return " ".join(done.stderr.split()) or f"exit code {done.returncode}"

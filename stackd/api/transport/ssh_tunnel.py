"""Reaches managers through the user's own `ssh`, with its settings, keys and jump hosts.

A process logs in once to each destination. ssh then forwards a Unix socket in a private folder to each address that is needed.
TLS runs through it, from the client to the manager. No command runs on the host, so the account needs no shell.

`ssh -W` would log in for each request of the dashboard, and running commands on the server would bypass the user's role.
"""

from __future__ import annotations

import subprocess
import tempfile
import threading
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from stackd.api.transport.addresses import ManagerAddress
from stackd.base.control_characters import escape_line
from stackd.base.errors import StackdError, Unavailable
from stackd.util import ssh
from stackd.util.exit_command import ExitCommand

LOOPBACK = "127.0.0.1"

LOGIN_SECONDS = 120
"""Time for a login, in which a person may type a password. sshd allows as much."""

RETRY_SECONDS = 10
"""Pause after a failed login. A dashboard that tried at each request would get its user banned."""

_CONTROL_SECONDS = 10
_POLL_SECONDS = 0.01
_SHOWN_LINES = 3

FORWARDING_ONLY = (
    "-oClearAllForwardings=yes",
    "-oConnectTimeout=10",
    "-oControlPersist=no",
    "-oForwardAgent=no",
    "-oForwardX11=no",
    "-oLogLevel=INFO",
    "-oPermitLocalCommand=no",
    "-oRemoteCommand=none",
    "-oServerAliveInterval=5",
)
"""Options that override the user's settings for a terminal. The log has the causes of refused connections."""

_IGNORING_INTERRUPTS = ("/bin/sh", "-c", 'trap "" INT; exec "$@"', "stackd")
"""ssh shares the terminal for its prompts. It must survive Ctrl-C, after which a command may still call the manager."""

_STOP_WITH_JUMPS = 'stop() { for child in $(pgrep -P "$1"); do stop "$child"; done; kill "$1"; }; stop "$1"'


class SshTunnel:
    """The login to one destination. It starts at the first use, and again after it was lost. Thread-safe."""

    def __init__(self, destination: str) -> None:
        self.destination = destination
        self.shared_socket = ""
        """The control socket of a login that the command already has."""
        self._lock = threading.RLock()
        self._cleanup = ExitStack()
        self._folder = ""
        self._control = ""
        self._sockets: dict[str, str] = {}
        self._failure = ""
        self._retry_at = 0.0

    @property
    def is_open(self) -> bool:
        return bool(self._control)

    def open(self, *, may_prompt: bool = True) -> None:
        """Log in, unless the last login still works. Raises Unavailable("api.manager.unreachable")."""
        if not ssh.is_destination(self.destination):
            raise self._error("a context can't hold this name; give it an alias in ~/.ssh/config")
        with self._lock:
            if _is_logged_in(self._control):
                return
            self.close()
            if time.monotonic() >= self._retry_at:
                self._failure = self._log_in(may_prompt)
                if not self._failure:
                    return
                self._retry_at = time.monotonic() + RETRY_SECONDS
                self.close()
            raise self._error(self._failure)

    def socket_to(self, address: str) -> str:
        """Return the path of a socket that leads to HOST:PORT, as the open tunnel's host sees it. Raises StackdError."""
        target = ManagerAddress.parse(address)
        if not ssh.is_host(target.host):
            raise StackdError("api.address.bad", f'"{escape_line(address)}" is not a valid address', hint="use HOST[:PORT]")
        with self._lock:
            if address not in self._sockets:
                path = f"{self._folder}/{len(self._sockets)}"
                forwarding = f"-L{path}:{target}"
                if not self.is_open or not _succeeds(_control_command(self._control, "forward", forwarding)):
                    raise self._error("the connection was lost")
                if not self._control.startswith(self._folder):  # another's login outlives this process
                    self._cleanup.callback(ExitCommand('"$@"', *_control_command(self._control, "cancel", forwarding)).run_now)
                self._sockets[address] = path
            return self._sockets[address]

    def last_messages(self) -> str:
        """Return the end of ssh's error output as one line."""
        with self._lock:
            log = Path(self._folder, "log")
            if not self._folder or not log.exists():
                return ""
            lines = log.read_text(errors="replace").strip().splitlines()
        return escape_line(" ".join(dict.fromkeys(lines[-_SHOWN_LINES:])))

    def close(self) -> None:
        """End the login now, instead of with the process."""
        with self._lock:
            self._cleanup.close()
            self._sockets.clear()
            self._control = ""
            self._folder = ""

    def _log_in(self, may_prompt: bool) -> str:
        """Find a login to share, or start one. Return the cause of a failure, or ""."""
        self._folder = tempfile.mkdtemp(prefix="stackd-", dir="/tmp")  # $TMPDIR may be too long for a socket
        self._cleanup.callback(ExitCommand('rm -rf -- "$1"', self._folder).run_now)
        settings = ssh.read_settings(self.destination)
        for shared in (self.shared_socket, settings.get("controlpath", "")):
            if _is_logged_in(shared):
                self._control = shared
                return ""
        control = Path(self._folder, "ssh")
        options = ["-N", "-oControlMaster=yes", f"-oControlPath={control}", *FORWARDING_ONLY]
        if "forkafterauthentication" in settings:  # an older ssh refuses the option
            options.append("-oForkAfterAuthentication=no")
        if not may_prompt:
            options.append("-oBatchMode=yes")
        with Path(self._folder, "log").open("wb") as log:
            command = [*_IGNORING_INTERRUPTS, "ssh", *options, "--", self.destination]
            process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=not may_prompt
            )
        self._cleanup.callback(_stop, process, ExitCommand(_STOP_WITH_JUMPS, str(process.pid)))
        deadline = time.monotonic() + LOGIN_SECONDS
        while not control.exists():  # ssh creates it once it has logged in
            if process.poll() is not None:
                return self.last_messages() or f"ssh ended with the code {process.returncode}"
            if time.monotonic() > deadline:
                return f"the login took more than {LOGIN_SECONDS} s"
            time.sleep(_POLL_SECONDS)
        self._control = str(control)
        return ""

    def _error(self, cause: str) -> Unavailable:
        message = f"cannot reach a manager through ssh to {self.destination}: {cause}"
        hint = (
            f"make `ssh {self.destination}` work, or name your own account with "
            "`stackd context add NAME FILE --force --ssh USER@HOST`"
        )
        return Unavailable("api.manager.unreachable", message, hint=hint)


_TUNNELS: dict[str, SshTunnel] = {}


def tunnel_to(destination: str) -> SshTunnel:
    """Return the tunnel that all connections of this process to a destination share."""
    return _TUNNELS.setdefault(destination, SshTunnel(destination))


@dataclass(frozen=True, slots=True)
class SshRoute:
    """The ssh destinations of a context. With `tries_own_manager`, each is first taken for a manager itself."""

    destinations: tuple[str, ...]
    tries_own_manager: bool = True
    may_prompt: bool = True

    def tunnels(self) -> list[SshTunnel]:
        """Return the tunnels in the order in which to try them."""
        return sorted(map(tunnel_to, self.destinations), key=lambda tunnel: not tunnel.is_open)

    def addresses(self, managers: Sequence[str]) -> list[str]:
        """Return the addresses to try from a tunnel's host. A firewall or NAT may keep it from its own advertised one."""
        if not self.tries_own_manager:
            return list(managers)
        own = ManagerAddress(LOOPBACK, ManagerAddress.parse(managers[0]).port)
        return list(dict.fromkeys((str(own), *managers)))


def _control_command(control: str, *request: str) -> list[str]:
    """Return a request to a running ssh. The user's settings stay out, because their forwardings would be added to it."""
    return ["ssh", "-F", "/dev/null", "-S", control, "-O", *request, "unused"]


def _is_logged_in(control: str) -> bool:
    return bool(control) and _succeeds(_control_command(control, "check"))


def _succeeds(command: Sequence[str]) -> bool:
    try:
        subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=True, timeout=_CONTROL_SECONDS)
    except OSError, subprocess.SubprocessError:
        return False
    return True


def _stop(process: subprocess.Popen[bytes], stopper: ExitCommand) -> None:
    if process.poll() is not None:
        stopper.cancel()  # another process may get its ID
        return
    stopper.run_now()
    process.kill()
    process.wait()

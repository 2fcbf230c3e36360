"""Adapter for systemd: the paths of the unit and its environment file, and calls to `systemctl`."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from stackd.api.transport.paths import default_data_dir
from stackd.base.errors import StackdError
from stackd.cli.commands.host.unit_file import SHUTDOWN_UNIT, UNIT

_TIMEOUT_SECONDS = 120.0
"""Timeout for `systemctl`. Stopping a busy daemon can take the unit's TimeoutStopSec, or longer on a slow host."""

_STATE_TIMEOUT_SECONDS = 20.0
_RUNNING_STATES = (b"initializing", b"starting", b"running", b"degraded", b"maintenance")


@dataclass(frozen=True, slots=True)
class ServiceManager:
    """A system or per-user systemd instance. `data_dir` is the daemon's default data directory; `scope` holds the arguments
    that are passed to every `systemctl` call.
    """

    unit: Path
    options: Path
    data_dir: Path
    scope: tuple[str, ...] = ()

    @classmethod
    def for_system(cls, root: Path | None = None) -> ServiceManager:
        """Return the system-wide systemd instance of this host, or of the file system under `root`."""
        top = root or Path("/")
        scope = ("--root", str(top.absolute())) if root else ()
        return cls(top / "etc/systemd/system" / UNIT, top / "etc/default/stackd", Path("/var/lib/stackd"), scope)

    @classmethod
    def for_user(cls, environment: Mapping[str, str]) -> ServiceManager:
        """Return the current user's systemd instance. $STACKD_DATA_DIR is ignored, because systemd doesn't see the shell's
        variables.
        """
        home = environment.get("HOME") or os.path.expanduser("~")
        config = Path(environment.get("XDG_CONFIG_HOME") or os.path.join(home, ".config"))
        data_dir = default_data_dir({name: value for name, value in environment.items() if name != "STACKD_DATA_DIR"})
        return cls(config / "systemd/user" / UNIT, config / "stackd/daemon.env", data_dir, ("--user",))

    @property
    def shutdown_unit(self) -> Path:
        return self.unit.with_name(SHUTDOWN_UNIT)

    def keeps_running(self) -> bool:
        """Return True if systemd reports that no shutdown is in progress. Return False if systemd can't be queried."""
        return self._query("is-system-running") in _RUNNING_STATES

    def is_on_first_attempt(self) -> bool:
        """Return True if the daemon's process is running, and systemd hasn't had to restart it."""
        properties = self._query("show", "--property=SubState,NRestarts", UNIT)
        return set(properties.split()) == {b"SubState=running", b"NRestarts=0"}

    def _query(self, *args: str) -> bytes:
        """Return the output of `systemctl` whatever its exit code, or nothing if it can't be run."""
        command = ("systemctl", *self.scope, *args)
        try:
            done = subprocess.run(
                command, stdin=subprocess.DEVNULL, capture_output=True, timeout=_STATE_TIMEOUT_SECONDS, check=False
            )
        except OSError, subprocess.TimeoutExpired:
            return b""
        return done.stdout.strip()

    def check(self) -> None:
        """Raise StackdError("cli.unit.no_systemd") if systemd isn't available."""
        try:
            self.call("--version" if self.scope[:1] == ("--root",) else "show-environment")
        except StackdError as error:
            hint = (
                "if the host has another init system, configure that to run `stackd daemon`; to install into an image, "
                "use --root"
            )
            raise StackdError("cli.unit.no_systemd", f"systemd is not available: {error.message}", hint=hint) from error

    def is_active(self) -> bool:
        """Return True if the stackd service is running."""
        try:
            self.call("is-active", UNIT)
        except StackdError:
            return False
        return True

    def call(self, *args: str) -> None:
        """Run `systemctl`. Raises StackdError("cli.unit.systemctl") with its error output if it fails."""
        command = ("systemctl", *self.scope, *args)
        try:
            done = subprocess.run(
                command,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=_TIMEOUT_SECONDS,
                check=False,
            )
            reason = done.stderr.strip() or f"exit code {done.returncode}" if done.returncode else ""
        except FileNotFoundError:
            reason = "command not found"
        except subprocess.TimeoutExpired:
            reason = f"timed out after {_TIMEOUT_SECONDS:g} s"
        if reason:
            raise StackdError("cli.unit.systemctl", f"{' '.join(command)}: {reason}")

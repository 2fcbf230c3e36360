"""The door to systemd: where a unit and its options lie, and `systemctl`."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from stackd.api.transport.paths import default_data_dir
from stackd.base.errors import StackdError
from stackd.cli.commands.host.unit_file import UNIT

_SECONDS = 120.0
"""Ending a busy daemon may take the unit's TimeoutStopSec, and some more on a slow host."""


@dataclass(frozen=True, slots=True)
class ServiceManager:
    """The host's, or that of one user. `data_dir` is where the daemon keeps its state unless its options say otherwise;
    `scope` is what each call of `systemctl` begins with."""

    unit: Path
    options: Path
    data_dir: Path
    scope: tuple[str, ...] = ()

    @classmethod
    def of_host(cls, root: Path | None = None) -> ServiceManager:
        """The one of this host, or of the host that the tree below `root` will be."""
        top = root or Path("/")
        scope = ("--root", str(top.absolute())) if root else ()
        return cls(top / "etc/systemd/system" / UNIT, top / "etc/default/stackd", Path("/var/lib/stackd"), scope)

    @classmethod
    def of_user(cls, environment: Mapping[str, str]) -> ServiceManager:
        """The one of whoever types this. It doesn't know what the shell has set for stackd."""
        home = environment.get("HOME") or os.path.expanduser("~")
        config = Path(environment.get("XDG_CONFIG_HOME") or os.path.join(home, ".config"))
        data_dir = default_data_dir({name: value for name, value in environment.items() if name != "STACKD_DATA_DIR"})
        return cls(config / "systemd/user" / UNIT, config / "stackd/daemon.env", data_dir, ("--user",))

    def check(self) -> None:
        """Raises StackdError("cli.unit.no_systemd") where nothing could carry out what is asked for."""
        try:
            self.call("--version" if self.scope[:1] == ("--root",) else "show-environment")
        except StackdError as error:
            hint = (
                "where something else starts services, let it run `stackd daemon`; for the tree of another host there is --root"
            )
            raise StackdError("cli.unit.no_systemd", f"systemd doesn't answer: {error.message}", hint=hint) from error

    def is_active(self) -> bool:
        """Whether the service runs."""
        try:
            self.call("is-active", UNIT)
        except StackdError:
            return False
        return True

    def call(self, *words: str) -> None:
        """Raises StackdError("cli.unit.systemctl") with what systemctl says."""
        command = ("systemctl", *self.scope, *words)
        try:
            done = subprocess.run(
                command,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=_SECONDS,
                check=False,
            )
            why = done.stderr.strip() or f"exit code {done.returncode}" if done.returncode else ""
        except FileNotFoundError:
            why = "there is no such program"
        except subprocess.TimeoutExpired:
            why = f"not done after {_SECONDS:g} s"
        if why:
            raise StackdError("cli.unit.systemctl", f"{' '.join(command)}: {why}")

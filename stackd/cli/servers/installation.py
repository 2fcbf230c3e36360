"""Runs install.sh on a server, and shows its progress."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from importlib.resources import files

import click

from stackd.base.errors import StackdError
from stackd.cli.servers.payload import Payload
from stackd.cli.servers.server import Server
from stackd.cli.servers.system import LOG

_STEP = "stackd:step="


@dataclass(frozen=True, slots=True)
class Installation:
    """The programs to install on a server. Each method raises StackdError, and can be repeated after any failure."""

    server: Server
    payload: Payload | None
    has_docker: bool = False
    tools: tuple[str, ...] = ()

    def prepare(self) -> None:
        """Assemble and send the package, download the others, and install the tools. No daemon is restarted."""
        self._run("prepare", self.payload.read() if self.payload else b"")

    def install(self) -> None:
        """Install the prepared packages. stackd's package restarts a running daemon."""
        self._run("install", b"")

    def _run(self, action: str, data: bytes) -> None:
        server = self.server
        script = files(__package__).joinpath("install.sh").read_bytes()
        # The script precedes the data on stdin. As an argument, it would depend on the quoting of the login shell.
        reader = f'eval "$(dd bs=1 count={len(script)} status=none)"'
        digest = hashlib.sha256(self.payload.read()).hexdigest() if self.payload else "none"
        arguments = (action, digest, str(len(data) // 10**6), "yes" if self.has_docker else "no", *self.tools)
        command = (*server.as_root, "sh", "-c", reader, "sh", *arguments)
        step = "start the installer"

        def show_step(line: str) -> bool:
            nonlocal step
            if _STEP not in line:
                return False
            step = line.partition(_STEP)[2]
            click.echo(f"==> {server.destination}: {step}", err=True)
            return True

        code, last_lines = server.ssh.follow(*command, stdin=script + data, on_line=show_step)
        if not code:
            return
        cause = "\n    ".join((f"exit code {code}", *last_lines))
        hint = f"see {LOG} there, and run `{server.purpose.command}` again, which continues"
        raise StackdError("server.install", f"cannot finish the step `{step}` on {server.destination}: {cause}", hint=hint)

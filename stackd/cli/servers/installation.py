"""Runs install.sh on a server, and shows its progress."""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass, replace
from importlib.resources import files

import click

from stackd.base.errors import StackdError
from stackd.cli.servers.payload import Payload
from stackd.cli.servers.server import Server
from stackd.cli.servers.system import LOG

_STEP = "stackd:step="
_WORK = "/var/cache/stackd-install"
_ENCODED_PACKAGE = re.compile(r"ITxhcmNoPg[A-Za-z0-9+/]+=*")
"""A Debian package in base64. A login script may print other text around it."""


@dataclass(frozen=True, slots=True)
class Installation:
    """The programs to install on a server. Each method raises StackdError, and can be repeated after any failure."""

    server: Server
    payload: Payload | None
    has_docker: bool = False
    tools: tuple[str, ...] = ()

    def prepare(self) -> None:
        """Build or send the package, download the others, and install the tools. No daemon is restarted."""
        self._run("prepare", self.payload.data if self.payload else b"")

    def install(self) -> None:
        """Install the prepared packages. stackd's package restarts a running daemon."""
        self._run("install", b"")

    def fetch_package(self) -> Payload:
        """Return the package that `prepare` has built."""
        assert self.payload is not None
        path = f"{_WORK}/{self.payload.digest}.deb"
        encoded = _ENCODED_PACKAGE.search(self.server.run("base64", "--wrap=0", path))
        if encoded and len(encoded[0]) % 4 == 0:
            package = replace(self.payload, kind="package", data=base64.b64decode(encoded[0]))
            if package.digest in self.server.run("sha256sum", path):
                return package
        message = f"cannot fetch {path} from {self.server.destination}: it has arrived damaged"
        raise StackdError("server.install", message, hint=f"run `{self.server.purpose.command}` again, which continues")

    def _run(self, action: str, data: bytes) -> None:
        server = self.server
        script = files(__package__).joinpath("install.sh").read_bytes()
        # The script precedes the data on stdin. As an argument, it would depend on the quoting of the login shell.
        reader = f'eval "$(dd bs=1 count={len(script)} status=none)"'
        kind, digest = "none", "none"
        if self.payload:
            kind, digest = self.payload.kind, self.payload.digest
        arguments = (action, kind, digest, "yes" if self.has_docker else "no", *self.tools)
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
        if step.startswith("build"):
            hint += "; if the server can't reach PyPI, run `make deb` in a clone of stackd, and pass --package FILE"
        raise StackdError("server.install", f"cannot finish the step `{step}` on {server.destination}: {cause}", hint=hint)

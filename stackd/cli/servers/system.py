"""The facts about a server's system that decide what may be installed there."""

from __future__ import annotations

from importlib.resources import files

import click
import msgspec

from stackd.base.errors import StackdError, Unavailable
from stackd.cli.servers.server import Server, release_of
from stackd.cli.servers.ssh import error_text
from stackd.cli.wait.poll import poll_until

LOG = "/var/log/stackd-install.log"
WIREGUARD = ("wireguard-tools", "wireguard-go")

_INSTALL_SECONDS = 1800
_POLL_SECONDS = 3
_QUOTED_LENGTH = 400
_FIRST_RELEASES = {"debian": (12,), "ubuntu": (24, 4)}
_ARCHITECTURES = ("amd64", "arm64")
_FACT = "stackd:"
"""The start of the survey's lines. A login script may print others."""


class System(msgspec.Struct, frozen=True, kw_only=True):
    """A server's system. A program whose installation was interrupted counts as missing."""

    distribution: str
    release: str
    architecture: str
    has_systemd: bool = False
    has_stackd: bool = False
    has_docker: bool = False
    has_docker_snap: bool = False
    missing_tools: str = ""
    """The small packages that it could use and lacks, separated by spaces."""
    package_version: str = ""
    """Debian's version of the package, if stackd's service starts that and no other installation."""
    runs_service: bool = False
    is_installing: bool = False

    def lacking(self, *tools: str) -> tuple[str, ...]:
        return tuple(tool for tool in tools if tool in self.missing_tools.split())

    def why_unsupported(self) -> str:
        """Return why nothing is installed on this system, or ""."""
        first = _FIRST_RELEASES.get(self.distribution)
        if first is None or release_of(self.release) < first:
            name = f"{self.distribution} {self.release}".strip()
            return f"it runs {name}, and the installer needs Debian 12, Ubuntu 24.04 or a later release"
        if self.architecture not in _ARCHITECTURES:
            return f"its architecture is {self.architecture}, and the package is for {' and '.join(_ARCHITECTURES)}"
        if not self.has_systemd:
            return "it doesn't run systemd"
        return ""


def survey(server: Server) -> System:
    """Read a server's facts, once an installer that has lost its connection has ended. Raises StackdError."""
    system = _read_system(server)
    if not system.is_installing:
        return system
    click.echo(f"==> {server.destination}: wait for an earlier run to finish", err=True)
    if not poll_until(lambda: not _read_system(server).is_installing, _INSTALL_SECONDS, _POLL_SECONDS):
        message = f"cannot examine {server.destination}: an earlier installation is still running"
        raise Unavailable("server.install", message, hint=f"see {LOG} there")
    return _read_system(server)


def _read_system(server: Server) -> System:
    # This runs without sudo, which may be limited to stackd's own commands.
    done = server.ssh.run("sh", "-s", stdin=files(__package__).joinpath("survey.sh").read_text())
    facts = {}
    for line in done.stdout.splitlines():
        name, _, value = line.partition(_FACT)[2].partition("=")
        facts[name] = value
    try:
        return msgspec.convert(facts, System, strict=False)
    except msgspec.ValidationError as error:
        message = f"cannot examine {server.destination}: {error_text(done)}"
        if words := " ".join(line.strip() for line in done.stdout.splitlines() if line.strip() and _FACT not in line):
            message += f"; it says: {words[-_QUOTED_LENGTH:]}"  # a cloud image names the user to log in as
        hint = f"check that `ssh {server.destination} sh -c true` works, and use the login that the server asks for"
        raise StackdError(server.purpose.code, message, hint=hint) from error

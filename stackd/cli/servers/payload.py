"""The Debian package that a server gets: one that this computer assembles, or a file of the user's."""

from __future__ import annotations

import functools
import re
from dataclasses import dataclass, field
from pathlib import Path

import click

from stackd import __version__
from stackd.base.errors import Refused
from stackd.cli.servers.server import Server
from stackd.cli.servers.system import System
from stackd.util.build_commit import build_commit

_MAX_PACKAGE_BYTES = 512 << 20
_CONTROL_BYTES = 2 << 20
"""The start of a package that has its control fields."""


@dataclass(frozen=True, slots=True)
class Payload:
    version: str
    architecture: str
    commit: str = ""
    """The commit that it was made from, or "" if that is unknown."""
    given: bytes | None = field(default=None, repr=False)
    """The content of the user's file. Without one, nothing is assembled before `read` is called."""

    def read(self) -> bytes:
        """Return the package. Raises StackdError if it can't be assembled."""
        if self.given is not None:
            return self.given
        return _assemble(self.architecture)

    def describe(self) -> str:
        if self.given is not None:
            return f"stackd {self.version}, from your package file"
        return f"stackd {self.version} with its own Python, which this computer assembles from conda-forge and PyPI"


def payload_for(server: Server, system: System, package: Path | None) -> Payload:
    """Return the package file if there is one, and otherwise this stackd. Raises Refused if the file doesn't suit."""
    if package is None:
        return Payload(__version__, system.architecture, build_commit())

    def refusal(cause: str) -> Refused:
        hint = f"run `make dist` in a clone of stackd, and pass dist/stackd_VERSION_{system.architecture}.deb"
        return Refused("server.package", f"cannot install {package} on {server.destination}: {cause}", hint=hint)

    try:
        data = _read_package(package)
    except OSError as error:
        raise refusal(error.strerror or str(error)) from error
    # This computer may have no Debian tools.
    printed = server.ssh.run("dpkg-deb", "--field", "-", stdin=data[:_CONTROL_BYTES]).stdout
    fields = dict(re.findall(r"^(\w+): (\S+)$", printed, re.MULTILINE))
    if fields.get("Package") != "stackd" or len(data) > _MAX_PACKAGE_BYTES:
        raise refusal("it is not stackd's Debian package")
    if fields.get("Architecture") != system.architecture:
        raise refusal(f"it is for {fields.get('Architecture')}, and the server has {system.architecture}")
    return Payload(python_version(fields["Version"]), system.architecture, fields.get("Commit", ""), data)


def python_version(debian_version: str) -> str:
    return debian_version.replace("~dev", ".dev")


@functools.cache
def _assemble(architecture: str) -> bytes:
    from stackd.packager.assembly import Assembly  # most runs of these commands install nothing
    from stackd.packager.target import ARCHITECTURES

    def announce(step: str) -> None:
        click.echo(f"==> assemble the package for {architecture}: {step}", err=True)

    return Assembly(ARCHITECTURES[architecture], announce).debian_package()


@functools.cache
def _read_package(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(_MAX_PACKAGE_BYTES + 1)

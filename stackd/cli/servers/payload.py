"""The file from which a server gets stackd: this computer's source, or a package of the user's."""

from __future__ import annotations

import functools
import gzip
import hashlib
import io
import os
import re
import tarfile
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from stackd import __version__
from stackd.base.errors import Refused
from stackd.cli.servers.server import Server
from stackd.cli.servers.system import System
from stackd.util.build_commit import build_commit
from stackd.util.source_files import source_files

_MAX_PACKAGE_BYTES = 512 << 20
_CONTROL_BYTES = 2 << 20
"""The start of a package that has its control fields."""


@dataclass(frozen=True, slots=True)
class Payload:
    kind: Literal["source", "package"]
    version: str
    data: bytes = field(repr=False)
    commit: str = ""
    """The commit that it was made from, or "" if that is unknown."""

    @property
    def digest(self) -> str:
        return hashlib.sha256(self.data).hexdigest()

    def describe(self) -> str:
        if self.kind == "package":
            return f"stackd {self.version}, from your package file"
        return f"stackd {self.version}, which is built on a server with python3-venv and libraries from PyPI"


def payload_for(server: Server, system: System, package: Path | None) -> Payload:
    """Return the package file if there is one, and otherwise the source. Raises Refused if the file doesn't suit."""
    if package is None:
        return Payload("source", __version__, source_archive(), build_commit())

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
    return Payload("package", python_version(fields["Version"]), data, fields.get("Commit", ""))


def python_version(debian_version: str) -> str:
    return debian_version.replace("~dev", ".dev")


@functools.cache
def source_archive() -> bytes:
    """Return this stackd's source as a tar archive. The same files give the same bytes, so a server can reuse its build."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, path in sorted(source_files().items()):
            data = path.read_bytes()
            if name == "stackd/commit.txt":  # a checkout has only git's placeholder there
                data = f"{build_commit()}\n".encode()
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            if os.access(path, os.X_OK):
                entry.mode = 0o755
            archive.addfile(entry, io.BytesIO(data))
    return gzip.compress(buffer.getvalue(), compresslevel=6, mtime=0)


@functools.cache
def _read_package(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(_MAX_PACKAGE_BYTES + 1)

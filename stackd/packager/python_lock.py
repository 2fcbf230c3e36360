"""Reads packaging/python.lock, which pins the conda archives of Python and its C libraries. `make lock` writes it."""

from __future__ import annotations

from typing import NamedTuple

from stackd.packager.target import Architecture


class Archive(NamedTuple):
    sha256: str
    subdir: str
    name: str
    version: str
    build: str

    @property
    def path(self) -> str:
        """Return the archive's path in a conda channel."""
        return f"{self.subdir}/{self.name}-{self.version}-{self.build}.conda"


def parse_lock(text: str) -> list[Archive]:
    return [Archive(*line.split()) for line in text.splitlines() if line and not line.startswith("#")]


def archives_for(text: str, architecture: Architecture) -> list[Archive]:
    return [archive for archive in parse_lock(text) if archive.subdir == architecture.subdir]


def python_minor(archives: list[Archive]) -> int:
    """Return the minor version of the locked Python 3."""
    python = next(archive for archive in archives if archive.name == "python")
    return int(python.version.split(".")[1])

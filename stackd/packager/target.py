"""The systems that the package is for, and its place on them."""

from __future__ import annotations

from typing import NamedTuple

HOME = "/usr/lib/stackd"
"""The folder of the interpreter, the libraries and stackd. Running daemons start their helpers from it, so it can't move."""

GLIBC_MINOR = 28
"""The oldest supported glibc is 2.28, which is that of the libraries' wheels."""


class Architecture(NamedTuple):
    """An architecture's names in Debian, in wheels and in conda."""

    debian: str
    machine: str
    subdir: str


ARCHITECTURES = {
    "amd64": Architecture("amd64", "x86_64", "linux-64"),
    "arm64": Architecture("arm64", "aarch64", "linux-aarch64"),
}

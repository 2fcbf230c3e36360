"""Lists the files from which the package for servers is assembled.

An installed stackd has all of them. setup.py runs this module before stackd is installed, so it imports only the standard
library.
"""

from __future__ import annotations

from pathlib import Path

BUNDLE = "stackd/build_files"
"""The folder of an installed stackd that has the `build_files`. In a checkout, they are at the top."""

SCHEMAS = ("stack.schema.json", "settings.schema.json")
"""The files of `schemas/` that an installed stackd has in `stackd/spec`. The cluster file's schema is generated."""

_ROOT = Path(__file__).parents[2]
_BUILD_FILES = (
    "CHANGELOG.md",
    "LICENSE",
    "NOTICE",
    "schemas/*.json",
    "packaging/*.service",
    "packaging/deb/*",
    "packaging/python.lock",
    "packaging/requirements.txt",
    "packaging/requirements-build.txt",
)


def build_files(root: Path = _ROOT) -> dict[str, Path]:
    """Return the files that the assembly needs beside the Python package, by their paths in a checkout."""
    if (root / BUNDLE).is_dir():
        root /= BUNDLE
    found = (path for pattern in _BUILD_FILES for path in root.glob(pattern))
    return {path.relative_to(root).as_posix(): path for path in found if path.is_file()}


def source_files(root: Path = _ROOT) -> dict[str, Path]:
    """Return all files that the assembly needs, by their paths in a checkout."""
    files = build_files(root)
    for path in (root / "stackd").rglob("*"):
        if path.is_file() and path.parent.name != "__pycache__" and not path.is_relative_to(root / BUNDLE):
            files[path.relative_to(root).as_posix()] = path
    return files

"""Finds an interpreter and an import path with which another user can run stackd.

The test environment may be in root's home directory, or the checkout may be private. In that case the checkout and libraries
are copied, once per run, to a world-readable temporary directory.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[3]
NOBODY = 65534
NEEDED = "import stackd.cli.main, grpc, msgspec, pytest, ruamel.yaml"


@dataclass(frozen=True)
class Program:
    """An interpreter (`python`), the checkout that it runs (`root`), and its PYTHONPATH (`path`)."""

    python: str
    root: Path
    path: str

    @property
    def environment(self) -> dict[str, str]:
        return {"PYTHONPATH": self.path, "PYTHONDONTWRITEBYTECODE": "1"}


def as_user(uid: int) -> dict[str, Any]:
    """Return subprocess arguments that run a command as `uid` without extra groups, or {} if that is the current user."""
    if uid == os.geteuid():
        return {}
    return {"user": uid, "group": uid, "extra_groups": ()}


@functools.cache
def program_for(uid: int) -> Program:
    """Return a stackd installation that `uid` can run. Raises AssertionError instead of skipping if there is none."""
    for program in _candidates():
        with contextlib.suppress(OSError, subprocess.CalledProcessError):
            environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", **program.environment}
            command = [program.python, "-c", NEEDED]
            subprocess.run(command, check=True, capture_output=True, cwd="/", env=environment, timeout=60, **as_user(uid))
            return program
    raise AssertionError(f"cannot find a {_version()} with the test dependencies that user {uid} can run")


def _version() -> str:
    return f"python{sys.version_info.major}.{sys.version_info.minor}"


def _candidates() -> Iterator[Program]:
    pythons = [sys.executable, f"/usr/local/bin/{_version()}", f"/usr/bin/{_version()}"]
    libraries = [Path(entry) for entry in sys.path if entry.endswith(("site-packages", "dist-packages"))]
    yield from (_program(python, ROOT, libraries) for python in pythons)
    root, copied = _copies(libraries)
    yield from (_program(python, root, copied) for python in pythons)


def _program(python: str, root: Path, libraries: list[Path]) -> Program:
    return Program(python, root, os.pathsep.join(map(str, (root, *libraries))))


@functools.cache
def _copied() -> Path:
    place = Path(tempfile.mkdtemp(prefix="stackd-readable-"))
    atexit.register(shutil.rmtree, place, ignore_errors=True)
    place.chmod(0o755)
    return place


def _copies(libraries: list[Path]) -> tuple[Path, list[Path]]:
    place = _copied()
    ignore = shutil.ignore_patterns("mypy", "mypyc", "ruff*", "pip")
    for name in ("stackd", "tests", "examples", "schemas"):
        shutil.copytree(ROOT / name, place / "checkout" / name, ignore=ignore)
    targets = [place / f"libraries{number}" for number, _ in enumerate(libraries)]
    for library, target in zip(libraries, targets, strict=True):
        shutil.copytree(library, target, ignore=ignore)
    for folder, _, files in os.walk(place):
        os.chmod(folder, 0o755)
        for file in files:
            os.chmod(os.path.join(folder, file), 0o644)
    return place / "checkout", targets

"""Downloads the package's parts with pip and py-rattler, which know their registries and the user's settings for them.

Both run in a temporary environment, in which py-rattler and setuptools have their locked versions. Every file is checked
against the hash in its lock.
"""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from stackd.base.errors import StackdError
from stackd.packager.python_lock import Archive
from stackd.packager.target import GLIBC_MINOR, Architecture
from stackd.packager.tree import File, Tree

_CODE = "server.assemble"
_OR_PASS_A_FILE = "or run `make dist` on another computer, and pass its package with --package FILE"
_PIP_HINT = f"let pip reach PyPI, or name a mirror in PIP_INDEX_URL; {_OR_PASS_A_FILE}"
_CONDA_HINT = f"let this computer reach conda-forge, or name a mirror in STACKD_CONDA_MIRROR; {_OR_PASS_A_FILE}"
_VENV_HINT = f"install this Python's venv module, which Debian and Ubuntu package separately; {_OR_PASS_A_FILE}"
_PIP_OPTIONS = (
    "--quiet",
    "--disable-pip-version-check",
    "--no-input",
    "--no-user",
    "--no-compile",
    "--no-deps",
    "--require-hashes",
    "--only-binary=:all:",
    "--no-cache-dir",  # it may have a wheel that another setuptools has built
)
_TIMEOUT_SECONDS = 3600
_QUOTED_LINES = 6


class Downloader:
    """The download tools, in a scratch folder. Each method raises StackdError."""

    def __init__(self, scratch: Path) -> None:
        self._scratch = scratch
        self._python = scratch / "tools/bin/python"

    def install_tools(self, lock: Path) -> None:
        _run("create an environment for pip", _VENV_HINT, sys.executable, "-I", "-m", "venv", self._scratch / "tools")
        self._pip_install("download the tools", lock)

    def fetch_archives(self, archives: Sequence[Archive]) -> list[tuple[Archive, bytes]]:
        """Return each conda archive with its content."""
        child = Path(__file__).with_name("conda_child.py")
        _run("download Python", _CONDA_HINT, self._python, "-I", child, self._scratch, *(archive.path for archive in archives))
        return [(archive, verified(archive, (self._scratch / Path(archive.path).name).read_bytes())) for archive in archives]

    def fetch_libraries(self, lock: Path, architecture: Architecture, minor: int) -> Tree:
        """Return the files of the locked libraries, as pip installs them for Python 3.`minor`."""
        target = self._scratch / "libraries"
        tags = [*(f"manylinux_2_{glibc}" for glibc in range(GLIBC_MINOR, 4, -1)), "manylinux2014"]
        self._pip_install(
            "download the libraries",
            lock,
            f"--target={target}",
            f"--python-version=3.{minor}",
            "--implementation=cp",
            f"--abi=cp3{minor}",
            *(f"--platform={tag}_{architecture.machine}" for tag in tags),
            "--no-binary=pysyncobj",  # it is pure Python, and publishes no wheel
            "--no-build-isolation",  # otherwise pip would build it with the newest setuptools, unchecked
        )
        tree: Tree = {}
        for path in target.rglob("*"):
            name = path.relative_to(target).as_posix()
            # The libraries' commands start the temporary environment, and RECORD has their hashes.
            if path.is_file() and not name.startswith("bin/") and not name.endswith(".dist-info/RECORD"):
                tree[name] = read_file(path)
        return tree

    def _pip_install(self, action: str, lock: Path, *options: str) -> None:
        _run(action, _PIP_HINT, self._python, "-I", "-m", "pip", "install", *_PIP_OPTIONS, *options, f"--requirement={lock}")


def read_file(path: Path) -> File:
    return File(path.read_bytes(), bool(path.stat().st_mode & 0o100))


def verified(archive: Archive, data: bytes) -> bytes:
    """Return a downloaded archive if it is the locked one. Raises StackdError."""
    digest = hashlib.sha256(data).hexdigest()
    if digest != archive.sha256:
        cause = f"{archive.path} has the SHA-256 {digest} instead of {archive.sha256}"
        raise failure(cause, "repeat the command; if it fails again, check your proxy and STACKD_CONDA_MIRROR")
    return data


def failure(cause: str, hint: str) -> StackdError:
    return StackdError(_CODE, f"cannot assemble stackd's package: {cause}", hint=hint)


def _run(action: str, hint: str, *command: str | Path) -> None:
    # pip's build of a wheel doesn't inherit -I.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}
    try:
        subprocess.run(
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            errors="replace",
            timeout=_TIMEOUT_SECONDS,
            check=True,
        )
    except subprocess.TimeoutExpired as error:
        raise failure(f"the step `{action}` has taken more than an hour", hint) from error
    except subprocess.CalledProcessError as error:
        last_lines = error.stdout.strip().splitlines()[-_QUOTED_LINES:]
        cause = "\n    ".join((f"the step `{action}` failed with exit code {error.returncode}", *last_lines))
        raise failure(cause, hint) from error

"""Lists the recorded releases, and installs them next to the current code.

A release is installed under `build/released` on first use. Its source comes from git, and its dependencies are pinned to the
versions that it was recorded with.
"""

from __future__ import annotations

import compileall
import fcntl
import os
import shutil
import subprocess
import sys
import sysconfig
import tomllib
import venv
from pathlib import Path

RECORDED = Path(__file__).parent
PROJECT = RECORDED.parents[1]
BUILD = PROJECT / "build/released"
_GIT = ("git", "-C", str(PROJECT), "-c", f"safe.directory={PROJECT}")

RELEASES = sorted(path.parent.name for path in RECORDED.glob("*/data.tar.gz"))
"""The commit IDs of the recorded releases. What any of them has stored must open."""


def recorded_level(commit: str) -> int:
    """Return the feature level of a recorded release, without installing it."""
    return int((RECORDED / commit / "feature_level.txt").read_text())


PREVIOUS_RELEASE = max(RELEASES, key=recorded_level)
"""The newest recorded release, and the only one whose interfaces and running nodes must work with the current code."""


def file_at(commit: str, path: str) -> str:
    return subprocess.check_output([*_GIT, "show", f"{commit}:{path}"], text=True)


class ReleaseUnavailable(Exception):
    """A release cannot be installed, because the repository lacks its commit or pip cannot install its dependencies."""


class Release:
    """A release of stackd, installed in its own virtual environment."""

    def __init__(self, commit: str) -> None:
        """Install the release, unless it is already installed. Raises ReleaseUnavailable."""
        self.commit = commit
        self.source = BUILD / commit / "source"
        self.python = BUILD / commit / "environment/bin/python"
        BUILD.mkdir(parents=True, exist_ok=True)
        with (BUILD / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not (BUILD / commit / "complete").exists():
                self._install()

    @property
    def program(self) -> tuple[str, ...]:
        """Return the command that runs this release's `stackd`."""
        return (str(self.python), str(self.python.with_name("stackd")))

    @property
    def feature_level(self) -> int:
        """Return the highest feature level that this release can read (see `stackd/base/levels.py`)."""
        script = "from stackd.raft.settings import DEFAULT_SETTINGS; print(DEFAULT_SETTINGS.feature_level)"
        return int(subprocess.run([self.python, "-I", "-c", script], stdout=subprocess.PIPE, check=True).stdout)

    def script(self, module: str) -> tuple[str, ...]:
        """Return the command that runs a module of the current tests against this release's stackd."""
        return self._module_command(module, f"sys.path.append({str(PROJECT)!r})")

    def simulation(self, module: str) -> tuple[str, ...]:
        """Return a command as `script` does, but with the release's own `tests/support`, which knows its internal names."""
        support = BUILD / self.commit / "test-support"
        support.mkdir(exist_ok=True)
        archive = subprocess.check_output([*_GIT, "archive", f"{self.commit}:tests/support"])
        subprocess.run(["tar", "--extract", "--directory", str(support)], input=archive, check=True)
        paths = [str(PROJECT), sysconfig.get_path("platlib")]  # the release lacks the packages that only tests need
        setup = f"sys.path += {paths!r}; import tests.support; tests.support.__path__[:] = [{str(support)!r}]"
        return self._module_command(module, setup)

    def _module_command(self, module: str, setup: str) -> tuple[str, ...]:
        # stackd is imported first, or a broken installation would find that of the checkout beside its tests.
        runner = f"import runpy, sys, stackd; {setup}; runpy.run_module({module!r}, run_name='__main__')"
        return (str(self.python), "-I", "-c", runner)

    def replay_command(self) -> tuple[str, ...]:
        """Return the command that runs this release's own `applied.py`, which depends on the release's internal names."""
        return (str(self.python), "-I", "-c", file_at(self.commit, "tests/released/applied.py"))

    def packages(self) -> str:
        """Return the release's installed packages in requirements format."""
        return self._pip("freeze")

    def _install(self) -> None:
        directory = BUILD / self.commit
        shutil.rmtree(directory, ignore_errors=True)
        self.source.mkdir(parents=True)
        self._check_out()
        venv.create(directory / "environment")
        recorded = RECORDED / self.commit / "requirements.txt"
        if recorded.exists():
            self._pip("install", "--no-deps", "--requirement", str(recorded))
        else:
            self._pip("install", *tomllib.loads((self.source / "pyproject.toml").read_text())["project"]["dependencies"])
        packages = next((directory / "environment/lib").glob("python*/site-packages"))
        (packages / "release.pth").write_text(f"{os.path.relpath(self.source, packages)}\n")  # the checkout may move
        self.python.with_name("stackd").write_text("from stackd.cli.main import main\n\nmain()\n")
        compileall.compile_dir(self.source / "stackd", quiet=1)  # with PYTHONDONTWRITEBYTECODE, every command would compile it
        (directory / "complete").touch()

    def _check_out(self) -> None:
        """Extract the commit's files, except its tests, into the source directory."""
        if subprocess.run([*_GIT, "cat-file", "-e", f"{self.commit}^{{commit}}"], capture_output=True, check=False).returncode:
            message = f"cannot find commit {self.commit} in the repository; in a shallow clone, run `git fetch --unshallow`"
            raise ReleaseUnavailable(message)
        archive = subprocess.run([*_GIT, "archive", self.commit], stdout=subprocess.PIPE, check=True).stdout
        subprocess.run(
            ["tar", "--extract", "--anchored", "--exclude=tests", "--directory", str(self.source)], input=archive, check=True
        )

    def _pip(self, *arguments: str) -> str:
        command = [sys.executable, "-m", "pip", "--python", str(self.python), "--disable-pip-version-check", "--quiet"]
        done = subprocess.run([*command, *arguments], capture_output=True, text=True, check=False, env=_environment())
        if done.returncode:
            raise ReleaseUnavailable(f"cannot install the dependencies of {self.commit}: {done.stderr.strip()[-1000:]}")
        return done.stdout


def _environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}

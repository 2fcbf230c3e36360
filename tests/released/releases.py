"""The releases that are recorded here, each in a folder that its commit names, and how one is installed beside the present
code.

An environment of a release lies in `build/released`: its source as the history has it, and the packages that it ran with
when it was recorded, at those very versions. It is made when it is first needed.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
import tomllib
import venv
from pathlib import Path

RECORDED = Path(__file__).parent
PROJECT = RECORDED.parents[1]
BUILD = PROJECT / "build/released"

RELEASES = sorted(path.parent.name for path in RECORDED.glob("*/offer.txt"))
"""The commits."""


class NotToBeHad(Exception):
    """The repository lacks the commit, or the packages that it needs can't be installed."""


class Release:
    """One release, installed."""

    def __init__(self, commit: str) -> None:
        """Installs it, unless that was done before. Raises NotToBeHad."""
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
        """Its `stackd`."""
        return (str(self.python), str(self.python.with_name("stackd")))

    @property
    def feature_level(self) -> int:
        """What it can read of the state (`stackd/base/levels.py`)."""
        asked = "from stackd.raft.settings import DEFAULT_SETTINGS; print(DEFAULT_SETTINGS.feature_level)"
        return int(subprocess.run([self.python, "-I", "-c", asked], stdout=subprocess.PIPE, check=True).stdout)

    def script(self, module: str) -> tuple[str, ...]:
        """Return the command that runs a module of today's tests against this release's stackd."""
        runner = f"import runpy, sys; sys.path.append({str(PROJECT)!r}); runpy.run_module({module!r}, run_name='__main__')"
        return (str(self.python), "-I", "-c", runner)

    def packages(self) -> str:
        """What it runs with, as a file of requirements."""
        return self._pip("freeze")

    def _install(self) -> None:
        place = BUILD / self.commit
        shutil.rmtree(place, ignore_errors=True)
        self.source.mkdir(parents=True)
        self._check_out()
        venv.create(place / "environment")
        recorded = RECORDED / self.commit / "requirements.txt"
        if recorded.exists():
            self._pip("install", "--no-deps", "--requirement", str(recorded))
        else:
            self._pip("install", *tomllib.loads((self.source / "pyproject.toml").read_text())["project"]["dependencies"])
        packages = next((place / "environment/lib").glob("python*/site-packages"))
        (packages / "release.pth").write_text(f"{self.source}\n")
        self.python.with_name("stackd").write_text("from stackd.cli.main import main\n\nmain()\n")
        (place / "complete").touch()

    def _check_out(self) -> None:
        """The files of the commit, without its history."""
        git = ("git", "-C", str(PROJECT), "-c", f"safe.directory={PROJECT}")
        if subprocess.run([*git, "cat-file", "-e", f"{self.commit}^{{commit}}"], capture_output=True, check=False).returncode:
            why = f"the repository has no commit {self.commit}; a clone that lacks history gets it with `git fetch --unshallow`"
            raise NotToBeHad(why)
        archive = subprocess.run([*git, "archive", self.commit], stdout=subprocess.PIPE, check=True).stdout
        subprocess.run(
            ["tar", "--extract", "--anchored", "--exclude=tests", "--directory", str(self.source)], input=archive, check=True
        )

    def _pip(self, *arguments: str) -> str:
        command = [sys.executable, "-m", "pip", "--python", str(self.python), "--disable-pip-version-check", "--quiet"]
        done = subprocess.run([*command, *arguments], capture_output=True, text=True, check=False, env=_environment())
        if done.returncode:
            raise NotToBeHad(f"the packages of {self.commit} can't be installed: {done.stderr.strip()[-1000:]}")
        return done.stdout


def _environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}

"""Fixtures that install stackd from a package into a virtual environment that is independent of the checkout."""

from __future__ import annotations

import subprocess
import sys
import sysconfig
import venv
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.manual.pages import Page

ROOT = Path(__file__).parents[3]
LIMIT_SECONDS = 120.0


def run(*command: str | Path, cwd: Path = Path("/"), env: dict[str, str] | None = None) -> str:
    """Run a command and return its stdout. Raises AssertionError with all its output if it fails."""
    done = subprocess.run(
        command, cwd=cwd, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=LIMIT_SECONDS, check=False
    )
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
    return done.stdout


@pytest.fixture(scope="session")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build a release's files as the install guide says, and return their folder."""
    folder = tmp_path_factory.mktemp("dist")
    build = Page("getting-started/install.md").quoted("make dist")
    subprocess.run([*build.split(), f"DIST={folder}"], cwd=ROOT, check=True)
    return folder


def package_in(dist: Path, architecture: str = "") -> Path:
    """Return the Debian package for an architecture, by default for this machine's."""
    architecture = architecture or run("dpkg", "--print-architecture").strip()
    (package,) = dist.glob(f"stackd_*_{architecture}.deb")
    return package


@pytest.fixture(scope="session")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create a git repository with one commit that holds the current working tree, without ignored files."""
    place = tmp_path_factory.mktemp("repository")
    names = run("git", "-C", ROOT, "ls-files", "-z", "--cached", "--others", "--exclude-standard")
    for name in filter(None, names.split("\0")):
        if (ROOT / name).exists():  # skip files that are deleted but not yet committed
            (place / name).parent.mkdir(parents=True, exist_ok=True)
            (place / name).write_bytes((ROOT / name).read_bytes())
    git = ("git", "-C", place, "-c", "user.name=test", "-c", "user.email=test@example.org")
    for words in (("init", "--quiet"), ("add", "--all"), ("commit", "--quiet", "--message", "all")):
        run(*git, *words)
    return place


@pytest.fixture(scope="session")
def install(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Path]:
    """Return a function that pip-installs a requirement into a new virtual environment and returns its `bin` directory.

    Dependencies come from the test environment, so no package index is needed.
    """

    def installed(what: str) -> Path:
        place = tmp_path_factory.mktemp("environment")
        venv.create(place, symlinks=True)
        python = place / "bin" / "python"
        (libraries,) = place.glob("lib/python*/site-packages")
        (libraries / "borrowed.pth").write_text(sysconfig.get_path("purelib") + "\n")
        pip = (sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "--python", python)
        run(*pip, "install", "--no-index", "--no-deps", "--no-build-isolation", "--ignore-installed", what)
        return place / "bin"

    return installed


@pytest.fixture(scope="session")
def programs(repository: Path, install: Callable[[str], Path]) -> Path:
    """Install stackd from a git URL, and return the environment's `bin` directory."""
    return install(f"git+{repository.as_uri()}")

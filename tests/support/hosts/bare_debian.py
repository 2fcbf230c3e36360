"""A minimal Debian system with only make, its own Python and the Python of these tests added. It has no Docker Engine, packet
filter or git.

debootstrap builds the file tree once, and it is cached in `build/`. Commands run in their own mount, PID, UTS and network
namespaces, with the usual /proc, /sys and /dev. Their processes and mounts disappear when they exit, even if they are killed.
Python packages come from a local directory, because there is no network access.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.support.cache_lock import cache_lock

CHECKOUT = Path(__file__).parents[3]
SUITE = "bookworm"
ADDED = "python3,python3-venv,make"
USER = 1000
HOME = "/home/user"
PROJECT = f"{HOME}/stackd"
PACKAGES = "/srv/packages"
PYTHON = f"/usr/local/bin/python{sys.version_info.major}.{sys.version_info.minor}"

MAKE_SECONDS = 1200
"""Timeout for debootstrap, which needs one CPU minute and downloads 60 MB."""

_PATH = os.environ.get("PATH", "") + ":/usr/sbin:/sbin"
_ENTER = """
set -e
root=$1 user=$2; shift 2
ip link set lo up
mount --bind "$root" "$root"
cd "$root"
mount -t proc proc proc
mount -t sysfs sysfs sys
mount --rbind /sys/fs/cgroup sys/fs/cgroup
mount --rbind /dev dev
mount -t tmpfs tmpfs run
mount -t tmpfs -o mode=1777 tmpfs tmp
exec chroot --userspec="$user:$user" --groups= . "$@"
"""


@dataclass(frozen=True)
class BareDebian:
    """A Debian chroot with a checkout of the project in an unprivileged user's home directory."""

    root: Path

    def run(self, script: str, *, user: int = USER, seconds: float = 300) -> subprocess.CompletedProcess[str]:
        """Run a shell script in the chroot's checkout."""
        home = HOME if user else "/root"
        variables = [
            f"HOME={home}",
            f"PATH={'/usr/sbin:/sbin:' if not user else ''}/usr/local/bin:/usr/bin:/bin",
            "LANG=C.UTF-8",
        ]
        variables += ["PIP_NO_INDEX=1", f"PIP_FIND_LINKS={PACKAGES}"]
        command = ["env", "-i", *variables, "bash", "-c", f"cd {PROJECT} && {{ {script}\n}}"]
        namespaces = ("--mount", "--pid", "--fork", "--kill-child", "--net", "--uts", "--ipc")
        return subprocess.run(
            ["unshare", *namespaces, "sh", "-c", _ENTER, "sh", str(self.root), str(user), *command],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=seconds,
            check=False,
            env={**os.environ, "PATH": _PATH},
        )


@contextlib.contextmanager
def bare_debian(*packages: str) -> Iterator[BareDebian]:
    """Provide a fresh Debian chroot, with these additional packages, for the duration of the block."""
    place = Path(tempfile.mkdtemp(prefix="stackd-debian-"))
    try:
        root = place / "root"
        tree = _installed(",".join((ADDED, *packages)))
        subprocess.run(["cp", "--archive", "--reflink=auto", str(tree), str(root)], check=True, timeout=300)
        with (root / "etc/passwd").open("a") as passwd:
            passwd.write(f"user:x:{USER}:{USER}::{HOME}:/bin/bash\n")
        _copy_checkout(root / PROJECT.lstrip("/"))
        _copy_python(root)
        _fetch_packages(root / PACKAGES.lstrip("/"))
        subprocess.run(["chown", "--recursive", f"{USER}:{USER}", str(root / HOME.lstrip("/"))], check=True, timeout=60)
        yield BareDebian(root)
    finally:
        shutil.rmtree(place)


def _installed(added: str) -> Path:
    """Return the cached debootstrap tree, building it if necessary. A lock keeps concurrent runs from building it twice."""
    cache = CHECKOUT / "build" / "bare-debian"
    cache.mkdir(parents=True, exist_ok=True)
    with cache_lock(cache):
        root = cache / f"{SUITE}-{added}"
        if not root.exists():
            draft = cache / "draft"
            shutil.rmtree(draft, ignore_errors=True)
            subprocess.run(
                ["unshare", "--mount", "debootstrap", "--variant=minbase", f"--include={added}", SUITE, str(draft)],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                timeout=MAKE_SECONDS,
                check=True,
                env={**os.environ, "PATH": _PATH, "DPKG_FORCE": "unsafe-io"},  # no fsync: it can be rebuilt
            )
            draft.rename(root)
        return root


def _copy_checkout(target: Path) -> None:
    """Copy the working tree, including uncommitted files, without caches or build output."""
    ignored = shutil.ignore_patterns(".git", ".venv", ".*_cache", ".hypothesis", "build", "dist", "__pycache__", "*.egg-info")
    shutil.copytree(CHECKOUT, target, ignore=ignored)


def _copy_python(root: Path) -> None:
    """Install the interpreter of these tests as `PYTHON`, in place of the one that a user would download."""
    link = root / PYTHON.lstrip("/")
    home = Path(sys.base_prefix).resolve()
    shutil.copytree(home, root / home.relative_to("/"), symlinks=True, ignore=shutil.ignore_patterns("site-packages", "test"))
    link.symlink_to(home / "bin" / link.name)


def _fetch_packages(target: Path) -> None:
    """Download every package that `make env` installs, using this machine's pip settings."""
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    fetch = [*pip, "download", "--dest", str(target)]
    requirements = CHECKOUT / "packaging" / "requirements-dev.txt"
    for wanted in (["--no-deps", "--requirement", str(requirements)], ["setuptools", "wheel"]):
        subprocess.run([*fetch, *wanted], stdin=subprocess.DEVNULL, check=True, timeout=MAKE_SECONDS)

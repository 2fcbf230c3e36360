"""A Debian system in a directory, in which commands run with chroot. No service is ever started in it."""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.support.cache_lock import cache_lock

_ENTER = 'mount -t proc proc "$0/proc"; mount --rbind /dev "$0/dev"; chroot "$0" "$@"; exit'
"""The shell stays process 1, so that the namespace ends with `unshare` even if the command changes its user."""
_ENVIRONMENT = {
    "PATH": "/usr/local/bin:/usr/sbin:/usr/bin",
    "HOME": "/root",
    "LANG": "C.UTF-8",
    "DEBIAN_FRONTEND": "noninteractive",
}


def package_relations(package: Path, field: str) -> list[str]:
    """Return the entries of a field, such as Depends, of a package file."""
    text = subprocess.run(["dpkg-deb", "--field", package, field], check=True, capture_output=True, text=True).stdout
    return [entry.strip() for entry in text.split(",")]


@dataclass(frozen=True)
class DebianTree:
    root: Path
    enter: Sequence[str] = ()
    """The prefix of each command, which selects further namespaces."""

    def bootstrap(self, suite: str) -> None:
        """Install a minimal system, unless an earlier call has completed."""
        done = self.root / ".bootstrapped"
        with cache_lock(self.root):
            if not done.exists():
                shutil.rmtree(self.root, ignore_errors=True)
                self.root.mkdir(parents=True)
                command = ["unshare", "--mount", "debootstrap", "--variant=minbase", suite, self.root]
                subprocess.run(command, check=True)
                (self.root / "etc/dpkg/dpkg.cfg.d/no-sync").write_text("force-unsafe-io\n")
                done.touch()

    def satisfy(self, relations: Sequence[str]) -> None:
        """Install packages without their recommendations, unless the last call was for the same ones."""
        record, wanted = self.root / ".satisfied", ", ".join(relations)
        if not record.exists() or record.read_text() != wanted:
            self.run(f"apt-get update; apt-get satisfy -y --no-install-recommends {shlex.quote(wanted)}; apt-get clean")
            record.write_text(wanted)

    def precompile(self, package: Path) -> None:
        """Put in place only the bytecode of a package file, which an emulated CPU would take minutes to compile."""
        home = self.root / "usr/lib/stackd"
        shutil.rmtree(home, ignore_errors=True)
        script = """
            dpkg-deb --fsys-tarfile "$1" | tar -x -C "$2" ./usr/lib/stackd
            "$3" -m compileall -q -s "$2" -p / "$4"
            find "$4" ! -type d ! -name '*.pyc' -delete
            find "$4" -type d -empty -delete
        """
        subprocess.run(["sh", "-ec", script, "sh", package, self.root, sys.executable, home], check=True)

    def run(self, script: str, **variables: str) -> str:
        """Run a shell script that must succeed, and return its output. Its mounts and processes end with it."""
        self._prepare()
        environment = [f"{name}={value}" for name, value in (_ENVIRONMENT | variables).items()]
        command = [*self.enter, "unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-ec", _ENTER, self.root]
        done = subprocess.run(
            [*command, "env", "-i", *environment, "bash", "-ec", script],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"{script}\n{done.stdout}"
        return done.stdout

    def _prepare(self) -> None:
        """Let the tree resolve host names as this machine does, and keep packages from starting their services."""
        for name in ("etc/resolv.conf", "etc/hosts"):
            (self.root / name).unlink(missing_ok=True)
            shutil.copy(f"/{name}", self.root / name)
        policy = self.root / "usr/sbin/policy-rc.d"
        policy.write_text("#!/bin/sh\nexit 101\n")
        policy.chmod(0o755)

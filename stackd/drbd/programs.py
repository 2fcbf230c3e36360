"""Runs DRBD's programs and those for filesystems, under locks that outlast a daemon that is killed."""

from __future__ import annotations

import errno
import fcntl
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Protocol

from stackd.net.kernel.programs import find_program


class Run(Protocol):
    def __call__(self, name: str, *arguments: object) -> str:
        """Run a program, and return its output. Raises OSError with its error output."""
        ...


@contextmanager
def holding(lock: Path) -> Iterator[Run]:
    """Wait for a lock, and yield the function that runs programs under it.

    The programs inherit the lock, so its next holder knows that they have ended. They have no time limit: one that hangs
    does so in the kernel, where a signal would not stop it from taking effect later.
    """
    lock.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    descriptor = os.open(lock, os.O_RDONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def run(name: str, *arguments: object) -> str:
        done = subprocess.run(
            [find_program(name) or name, *map(str, arguments)],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            check=False,
            pass_fds=(descriptor,),
            start_new_session=True,  # a Ctrl-C is meant for the daemon
        )
        if done.returncode != 0:
            cause = " ".join((done.stderr or done.stdout).split()) or f"exit code {done.returncode}"
            raise OSError(errno.EIO, f"{name} failed: {cause}")
        return done.stdout

    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield run
    finally:
        os.close(descriptor)

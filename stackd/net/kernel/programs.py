"""Runs the system's network administration programs, such as iptables and wg."""

from __future__ import annotations

import errno
import shutil
import subprocess

TIMEOUT_SECONDS = 60.0
"""Time after which a network administration program counts as hung. It may wait for a lock that another program holds."""


def find_program(name: str) -> str | None:
    """Return the path of a program, which may be in an sbin directory that isn't on the PATH. Return None if it is missing."""
    return shutil.which(name) or shutil.which(name, path="/usr/sbin:/sbin")


def run_program(name: str, *arguments: str, stdin: str = "") -> str:
    """Run a program and return its output. Raises OSError, with the program's error output if it fails."""
    command = [find_program(name) or name, *arguments]
    try:
        done = subprocess.run(command, input=stdin, capture_output=True, errors="replace", check=False, timeout=TIMEOUT_SECONDS)
    except subprocess.TimeoutExpired:
        raise OSError(errno.ETIMEDOUT, f"{name} did not finish within {TIMEOUT_SECONDS:g} s") from None
    if done.returncode != 0:
        raise OSError(errno.EIO, done.stderr.strip() or f"{name} failed")
    return done.stdout

"""Limits what a task without an image sees of the host: only the system's programs and the allowlisted paths.

This applies if the user who deployed it lacks the `host` permission (unrestricted use of the host). Nothing in the service's
spec makes more visible. Program directories come from the daemon's PATH, never from the task's.
"""

from __future__ import annotations

import glob
import os
from collections.abc import Iterable, Iterator

from stackd.agent.executor.host_policy import outermost_allowed_paths
from stackd.agent.executor.monitor.plan import FilePlan
from stackd.agent.executor.process.plan.masked_paths import outermost_paths, replacement_file, symlink_chain
from stackd.engine.state.host_policy import HOST, is_within

_PROGRAMS = ("/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32", "/nix/store")

_PUBLIC_SETTINGS = """
alternatives ca-certificates crypto-policies fonts gai.conf host.conf java* ld-musl-* ld.so.* locale.alias localtime machine-id
mime.types nsswitch.conf os-release perl pki/ca-trust pki/tls/cert.pem pki/tls/certs pki/tls/openssl.cnf protocols python3*
services ssl/cert.pem ssl/certs ssl/openssl.cnf terminfo timezone
"""
"""Patterns for the entries of /etc that programs need and that hold no credentials."""

_ACCOUNTS = ("/etc/passwd", "/etc/group")

_BESIDE_PROGRAMS = ("lib", "lib64", "libexec", "pyvenv.cfg")
"""Files and directories next to a `bin` directory, such as `lib`, that its programs need."""

_BESIDE_SHIMS = ("installs", "libexec", "plugins", "pyenv.d", "version", "versions")
"""Files and directories next to the `shims` directory of a version manager such as pyenv, which its programs need."""

_REPLACED = ("/proc", "/sys", "/dev", "/run", "/tmp")
"""Host directories that no task sees."""


def is_confined(allowed: tuple[str, ...]) -> bool:
    """Return True if the task may see only part of the host's filesystem, according to the allowlist of host paths."""
    return HOST not in allowed and "/" not in allowed


def visible_paths(allowed: tuple[str, ...], daemon_path: str) -> tuple[str, ...]:
    """Return the host paths that a restricted task without an image may see: system programs, harmless files in /etc, software
    on the daemon's PATH, and the `allowed` paths. Parent directories are resolved; some paths are symlinks.
    """
    settings = (path for pattern in _PUBLIC_SETTINGS.split() for path in glob.glob(f"/etc/{pattern}"))
    wanted = (*_PROGRAMS, *settings, *_installed_programs(daemon_path.split(":")), *outermost_allowed_paths(allowed))
    steps = {step for path in wanted for step in symlink_chain(path)}
    return outermost_paths(step for step in steps if step != "/" and not any(is_within(step, one) for one in _REPLACED))


def account_files() -> Iterator[FilePlan]:
    """Yield copies of the host's lists of users and groups, which a task may change for itself."""
    for path in filter(os.path.isfile, _ACCOUNTS):
        with open(path, "rb") as file:
            yield replacement_file(path, file.read())


def _installed_programs(folders: Iterable[str]) -> Iterator[str]:
    """Yield the directories of software installed outside the system paths, whose programs are in `folders` or linked from
    there.
    """
    for folder in dict.fromkeys(os.path.realpath(one) for one in folders if one.startswith("/")):
        if not os.path.isdir(folder) or folder in ("/usr/bin", "/usr/sbin", "/bin", "/sbin"):
            continue
        links = (entry.path for entry in os.scandir(folder) if entry.is_symlink())
        for directory in {folder, *(os.path.dirname(step) for link in links for step in symlink_chain(link))}:
            prefix, name = os.path.split(directory)
            if name in ("bin", "sbin"):
                yield from (directory, *(os.path.join(prefix, entry) for entry in _BESIDE_PROGRAMS))
            elif name == "shims":
                yield from (directory, *(os.path.join(prefix, entry) for entry in _BESIDE_SHIMS))

"""Masking of home directories and credentials for tasks that run on the host's root filesystem.

This applies if the service's deployer has the `host` permission; `system_paths` restricts other services further.

/root and /home appear empty. A home directory is visible only if the service refers to it: by a path in its command, health
check, environment or working directory, by `~`, or by running as its owner. Subdirectories of a home that contain programs on
the task's PATH are also visible. Password hashes and SSH host keys are blanked out. Bind mounts are never masked.
"""

from __future__ import annotations

import glob
import os
import re
import stat
from collections.abc import Iterable, Iterator

from stackd.agent.executor.monitor.plan import FilePlan
from stackd.agent.executor.monitor.rootfs import users
from stackd.spec.stack import ContainerSpec

_PASSWORDS = ("/etc/shadow", "/etc/gshadow")
_KEYS = ("/etc/shadow-", "/etc/gshadow-", "/var/backups/*shadow*", "/etc/ssh/ssh_host_*_key")

_SYSTEM_PATH = frozenset({"/usr/sbin", "/usr/bin", "/sbin", "/bin"})
"""PATH directories managed by the system's packages. They are assumed to contain no symlinks into home directories."""

_PATH_IN_TEXT = re.compile(r"""(?<![\w.~}/-])/[^\s"'`;:,()|&<>]*""")
_OWN_HOME = re.compile(r"(?<![\w./-])~(?![\w.-])|\$\{?HOME\b")
_UNEXPANDED = re.compile(r"[$*?{\[]")
"""Pattern for shell variables and glob characters that have not been expanded yet."""

_MAX_SYMLINKS = 40
"""Maximum number of symlinks to follow, the same as the kernel's limit."""


class HomeMask:
    """Decides which home directories a task may see. `root` is root's home, and `others` is the parent of all other homes."""

    def __init__(self, root: str = "/root", others: str = "/home") -> None:
        self._root = os.path.realpath(root)
        self._others = os.path.realpath(others)

    def masked_and_visible(self, container: ContainerSpec, search_path: str) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Return the directories to mask for a service's tasks, and the paths inside them that stay visible."""
        shown = outermost_paths({*self._referenced_homes(container), *self._needed_by_programs(search_path)})
        return tuple(
            directory for directory in (self._root, self._others) if os.path.isdir(directory) and directory not in shown
        ), shown

    def _referenced_homes(self, container: ContainerSpec) -> Iterator[str]:
        """Yield the host's home directories that a container spec refers to in its command, health check, environment, working
        directory or user.
        """
        argv = (*(container.entrypoint or ()), *(container.command or ()))
        test = container.healthcheck.test if container.healthcheck else ()
        text = "\n".join((*argv, *(test or ()), container.working_dir, *container.env))
        relative = (os.path.join(container.working_dir, word) for word in argv if "/" in word.strip("/") and len(word) < 4096)
        for path in dict.fromkeys((*_PATH_IN_TEXT.findall(text), *relative)):
            expose = self._home
            for step in symlink_chain(path):
                for found in expose(step):
                    yield found
                    expose = self._folder  # for further symlink targets, expose only the subdirectory
        home = _home_of_user(container.user)
        if home != self._root or _OWN_HOME.search(text):
            yield from self._home(home)

    def _needed_by_programs(self, search_path: str) -> Iterator[str]:
        """Yield the subdirectories of homes that are on the PATH or are the target of a symlink on the PATH."""
        for folder in dict.fromkeys(search_path.split(":")):
            if folder in _SYSTEM_PATH or not os.path.isdir(folder):
                continue
            yield from self._folder(os.path.realpath(folder))
            for entry in os.scandir(folder):
                for step in symlink_chain(entry.path) if entry.is_symlink() else ():
                    yield from self._folder(step)

    def _home(self, path: str) -> Iterator[str]:
        """Yield the home directory that contains `path`, if any. If the path has no user name or a shell pattern in its place,
        yield the parent of all homes (/home).
        """
        if _inside(path, self._root):
            yield self._root
        elif _inside(path, self._others):
            name = path.removeprefix(self._others).strip("/").partition("/")[0]
            yield self._others if not name or _UNEXPANDED.search(name) else f"{self._others}/{name}"

    def _folder(self, path: str) -> Iterator[str]:
        """Yield the top-level entry of a home directory that contains `path`, such as `HOME/.pyenv` for `HOME/.pyenv/shims`."""
        for home in self._home(path):
            yield f"{home}/{path.removeprefix(home).strip('/').partition('/')[0]}".rstrip("/")


def symlink_chain(path: str) -> Iterator[str]:
    """Yield `path` and each target in its symlink chain, with parent directories resolved."""
    for _ in range(_MAX_SYMLINKS):
        above, name = os.path.split(path)
        path = os.path.join(os.path.realpath(above), name)
        yield path
        if not os.path.islink(path):
            return
        path = os.path.join(os.path.dirname(path), os.readlink(path))


def _home_of_user(user: str) -> str:
    try:
        return os.path.realpath(users.resolve(user).home)
    except LookupError:
        return ""  # the unknown user is reported when the task is prepared


def outermost_paths(paths: Iterable[str]) -> tuple[str, ...]:
    """Return the paths that exist and are not inside another of the paths."""
    kept: list[str] = []
    for path in sorted(paths):
        if os.path.exists(path) and not any(_inside(path, other) for other in kept):
            kept.append(path)
    return tuple(kept)


def _inside(path: str, directory: str) -> bool:
    return path == directory or path.startswith(f"{directory}/")


def masked_credential_files() -> tuple[FilePlan, ...]:
    """Return replacements for the host's credential files: shadow files without password hashes, and empty key files."""
    passwords = [replacement_file(path, _without_hashes(path)) for path in _PASSWORDS if os.path.exists(path)]
    keys = [replacement_file(path, b"") for pattern in _KEYS for path in glob.glob(pattern) if os.path.isfile(path)]
    return (*passwords, *keys)


def _without_hashes(path: str) -> bytes:
    """Return a shadow(5) file with each password hash replaced by `*`, so that the accounts remain valid."""
    with open(path, "rb") as file:
        return re.sub(rb"(?m)^([^:\n]*):[^:\n]*[^:\n!*][^:\n]*:", rb"\1:*:", file.read())


def replacement_file(path: str, data: bytes) -> FilePlan:
    """Describe a file that replaces the host's `path` inside a task: it has the content `data`, and the original's owner and
    mode.
    """
    known = os.stat(path)
    return FilePlan(path, data, str(known.st_uid), str(known.st_gid), stat.S_IMODE(known.st_mode))

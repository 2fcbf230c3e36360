"""What a task on the host's own file tree sees of the host's people and keys, as nobody gave those to it.

/root and /home are empty for it, but for a home that its service names: by a path in its command, health check, environment or
working directory, as `~`, or by running as the user who lives there. Folders of homes with programs on its PATH are there too,
but not the rest of those homes. Password hashes and the host's SSH keys are left out of their files. A bind mount shows all.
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
"""What the host's packages install; nothing there leads into a home."""

_PATH_IN_TEXT = re.compile(r"""(?<![\w.~}/-])/[^\s"'`;:,()|&<>]*""")
_OWN_HOME = re.compile(r"(?<![\w./-])~(?![\w.-])|\$\{?HOME\b")
_OPEN = re.compile(r"[$*?{\[]")
"""What a shell has yet to replace."""

_MOST_LINKS = 40
"""As many as the kernel follows."""


class Homes:
    """Where people's homes are: that of root, and the folder of all others."""

    def __init__(self, root: str = "/root", others: str = "/home") -> None:
        self._root = os.path.realpath(root)
        self._others = os.path.realpath(others)

    def seen_by(self, container: ContainerSpec, search_path: str) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """The places that are empty for the task of a service, and what it sees in them nevertheless."""
        shown = _outermost({*self._named(container), *self._needed_by_programs(search_path)})
        return tuple(place for place in (self._root, self._others) if os.path.isdir(place) and place not in shown), shown

    def _named(self, container: ContainerSpec) -> Iterator[str]:
        """Homes that the service's own words lead into."""
        argv = (*(container.entrypoint or ()), *(container.command or ()))
        test = container.healthcheck.test if container.healthcheck else ()
        text = "\n".join((*argv, *(test or ()), container.working_dir, *container.env))
        relative = (os.path.join(container.working_dir, word) for word in argv if "/" in word.strip("/") and len(word) < 4096)
        for path in dict.fromkeys((*_PATH_IN_TEXT.findall(text), *relative)):
            look = self._home
            for step in _steps(path):
                for found in look(step):
                    yield found
                    look = self._folder  # what it leads on to is a program's own affair
        home = _home_of_user(container.user)
        if home != self._root or _OWN_HOME.search(text):
            yield from self._home(home)

    def _needed_by_programs(self, search_path: str) -> Iterator[str]:
        """Folders of homes that are on the PATH, or that links there lead to."""
        for folder in dict.fromkeys(search_path.split(":")):
            if folder in _SYSTEM_PATH or not os.path.isdir(folder):
                continue
            yield from self._folder(os.path.realpath(folder))
            for entry in os.scandir(folder):
                for step in _steps(entry.path) if entry.is_symlink() else ():
                    yield from self._folder(step)

    def _home(self, path: str) -> Iterator[str]:
        """The home that `path` lies in; all of them if it leaves open which."""
        if _inside(path, self._root):
            yield self._root
        elif _inside(path, self._others):
            name = path.removeprefix(self._others).strip("/").partition("/")[0]
            yield self._others if not name or _OPEN.search(name) else f"{self._others}/{name}"

    def _folder(self, path: str) -> Iterator[str]:
        """What lies directly in the home and holds `path`: `HOME/.pyenv` of `HOME/.pyenv/shims`."""
        for home in self._home(path):
            yield f"{home}/{path.removeprefix(home).strip('/').partition('/')[0]}".rstrip("/")


def _steps(path: str) -> Iterator[str]:
    """Where a path leads: itself, and what it links to if it is a link, each with the links above it resolved."""
    for _ in range(_MOST_LINKS):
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
        return ""  # the task will say so


def _outermost(paths: Iterable[str]) -> tuple[str, ...]:
    """Those that exist and lie in no other."""
    kept: list[str] = []
    for path in sorted(paths):
        if os.path.exists(path) and not any(_inside(path, other) for other in kept):
            kept.append(path)
    return tuple(kept)


def _inside(path: str, place: str) -> bool:
    return path == place or path.startswith(f"{place}/")


def without_keys() -> tuple[FilePlan, ...]:
    """The host's files of passwords and keys as the task has them: users without their hashes, keys without content."""
    passwords = [_in_place_of(path, _without_hashes(path)) for path in _PASSWORDS if os.path.exists(path)]
    keys = [_in_place_of(path, b"") for pattern in _KEYS for path in glob.glob(pattern) if os.path.isfile(path)]
    return (*passwords, *keys)


def _without_hashes(path: str) -> bytes:
    """The rows with `*` for each password (shadow(5)), so that users stay what they are."""
    with open(path, "rb") as file:
        return re.sub(rb"(?m)^([^:\n]*):[^:\n]*[^:\n!*][^:\n]*:", rb"\1:*:", file.read())


def _in_place_of(path: str, data: bytes) -> FilePlan:
    known = os.stat(path)
    return FilePlan(path, data, str(known.st_uid), str(known.st_gid), stat.S_IMODE(known.st_mode))

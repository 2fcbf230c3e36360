"""Lists the files that a copy is about, in the ended container and in the mount. It blocks, and raises OSError."""

from __future__ import annotations

import errno
import os
import posixpath
import stat
from collections.abc import Callable, Iterable
from typing import NamedTuple

from stackd.agent.layers import rules
from stackd.agent.volume_copy.directories import Directory
from stackd.agent.volume_copy.plan import INDEX_SUFFIX, Database, Files
from stackd.agent.volume_copy.routes import Route
from stackd.engine.state.values.layers import is_in_any

WORK_PREFIX = ".stackd-"
"""The start of the names of staged and replaced files, where they have to lie inside the mount."""

_MAX_PID_BYTES = 1024
"""PostgreSQL's PID file has several lines."""


class Source(NamedTuple):
    """The part of a container that a route copies. Its paths are those that the files get in the mount."""

    directory: Directory
    route: Route
    files: Files
    folders: Files
    databases: list[Database]

    def original(self, path: str) -> str:
        """Return the path of a file in `directory`."""
        return path.removeprefix(self.route.prefix).lstrip("/")


def read_source(directory: Directory, route: Route) -> Source:
    """List what is to be copied from a folder of a writable layer."""
    source = Source(directory, route, {}, {}, [])
    named = route.folder.databases

    def is_wanted(original: str) -> bool:
        return not is_in_any(posixpath.join(route.origin, original), route.left_out)

    def enters(original: str) -> bool:
        path = posixpath.join(route.origin, original)
        leads_to_database = is_in_any(path, named) or any(is_in_any(database, [path]) for database in named)
        return is_wanted(original) and (leads_to_database or not route.takes_only_databases)

    files = {}
    folders = {}
    for original, found in directory.walk("", enters):
        if stat.S_ISDIR(found.st_mode):
            if enters(original):
                folders[posixpath.join(route.prefix, original)] = found
        elif _is_of_use(directory, original, found):
            files[posixpath.join(route.prefix, original)] = found
    databases = _find_databases(files, lambda path: _read_header(directory, source.original(path)))
    for database in list(databases):
        is_named = not named or is_in_any(route.in_container(database.path), named)
        if not is_wanted(source.original(database.path)) or (route.takes_only_databases and not is_named):
            databases.remove(database)
            for path in database.files_among(files):
                del files[path]
        elif not database.is_directory:
            files.pop(database.path + INDEX_SUFFIX, None)
    if route.takes_only_databases:
        files = {path: found for database in databases for path, found in database.files_among(files).items()}
    files = {path: found for path, found in files.items() if is_wanted(source.original(path))}
    return Source(directory, route, files, folders, databases)


def _is_of_use(directory: Directory, path: str, found: os.stat_result) -> bool:
    """Return False for the overlay's own marks, for devices and pipes, and for a PID file, which may stop a server."""
    if stat.S_ISLNK(found.st_mode):
        return True
    if not stat.S_ISREG(found.st_mode) or (path.endswith(".pid") and found.st_size <= _MAX_PID_BYTES):
        return False
    if found.st_blocks * 512 >= found.st_size:
        return True
    with directory.reading(path) as file:
        return "trusted.overlay.metacopy" not in os.listxattr(file.fileno())  # its content is still in the image


def _find_databases(files: Files, read_header: Callable[[str], bytes]) -> list[Database]:
    marked = {posixpath.dirname(path) for path in files if posixpath.basename(path) in rules.DIRECTORY_MARKERS}
    directories = [f"/{folder}" for folder in marked]
    outermost = (folder for folder in sorted(marked) if not is_in_any(f"/{folder}", set(directories) - {f"/{folder}"}))
    databases = [Database(folder, is_directory=True) for folder in outermost]
    for path, found in files.items():
        if not stat.S_ISREG(found.st_mode) or is_in_any(f"/{path}", directories):
            continue
        if rules.is_database("", read_header(path)):
            databases.append(Database(path))
    return databases


def _read_header(directory: Directory, path: str) -> bytes:
    with directory.reading(path) as file:
        return file.read(rules.HEADER_BYTES)


def read_databases(root: Directory, databases: Iterable[Database]) -> dict[str, os.stat_result]:
    """Return the files that a mount has in the places of some databases."""
    present: dict[str, os.stat_result] = {}
    for database in databases:
        if not database.is_directory:
            present |= _find_all(root, database.file_names)
        elif database.is_among(_find_all(root, [posixpath.join(database.path, name) for name in rules.DIRECTORY_MARKERS])):
            present |= _read_tree(root, database.path)
    return present


def read_mount(root: Directory, source: Source, *, is_repeated: bool) -> tuple[Files, list[Database]]:
    """Return the files of a mount that a copy may affect, and the databases of both sides.

    A host folder may be huge, so all of it is read only to find the files of an earlier copy.
    """
    for path in (source.route.prefix, *source.folders):
        found = root.find(path)
        if found is not None and not stat.S_ISDIR(found.st_mode):
            raise OSError(errno.ENOTDIR, "the mount has something else in place of a directory", path)
    present = _find_all(root, source.files)
    in_databases = {path for database in source.databases for path in database.files_among(present)}
    others = {path: found for path, found in present.items() if path not in in_databases}
    databases = [*source.databases, *_find_databases(others, lambda path: _read_header(root, path))]
    present |= read_databases(root, databases)
    if is_repeated and not source.route.takes_only_databases:
        present |= _read_tree(root, source.route.prefix)
    return present, databases


def _find_all(root: Directory, paths: Iterable[str]) -> dict[str, os.stat_result]:
    present = {}
    for path in paths:
        found = root.find(path)
        if found is not None and stat.S_ISDIR(found.st_mode):
            raise OSError(errno.EISDIR, "the mount has a directory in place of a file", path)
        if found is not None:
            present[path] = found
    return present


def _read_tree(root: Directory, top: str) -> dict[str, os.stat_result]:
    entries = root.walk(top, lambda path: not path.startswith(WORK_PREFIX))
    return {path: found for path, found in entries if not stat.S_ISDIR(found.st_mode)}

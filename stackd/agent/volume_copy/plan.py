"""Decides which files a copy brings, which it moves aside, and whether it would hide a database. Pure.

Paths are relative to the mount. A file's *stamp* stands for its path, size and modification time.
"""

from __future__ import annotations

import hashlib
import os
import posixpath
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from stackd.agent.layers.rules import DIRECTORY_MARKERS, LOG_SUFFIXES
from stackd.agent.volume_copy.marks import CopyMark

Files = Mapping[str, os.stat_result]

INDEX_SUFFIX = "-shm"
"""SQLite's index of its log. Even a reader writes it, and the next one makes it again."""

SIDE_SUFFIXES = (*LOG_SUFFIXES, "-journal", INDEX_SUFFIX)


class Database(NamedTuple):
    """Files that are of use only together: one with its logs, or a directory."""

    path: str
    is_directory: bool = False

    def files_among(self, files: Files) -> dict[str, os.stat_result]:
        if self.is_directory:
            inside = posixpath.join(self.path, "")
            return {path: found for path, found in files.items() if path.startswith(inside)}
        return {path: files[path] for path in self.file_names if path in files}

    @property
    def file_names(self) -> list[str]:
        return [self.path + suffix for suffix in ("", *SIDE_SUFFIXES)]

    def is_among(self, files: Files) -> bool:
        """Return True if there is more of it than leftovers."""
        if self.is_directory:
            return any(posixpath.join(self.path, name) in files for name in DIRECTORY_MARKERS)
        return self.path in files and files[self.path].st_size > 0


class Plan(NamedTuple):
    """A copy may go on only without `conflicts`: the databases that have data of their own on both sides."""

    brought: list[str]
    moved_aside: list[str]
    conflicts: list[Database]


def stamp(path: str, found: os.stat_result) -> bytes:
    return hashlib.blake2b(os.fsencode(f"{path}\0{found.st_size}\0{found.st_mtime_ns}"), digest_size=12).digest()


def stamps(files: Files) -> frozenset[bytes]:
    return frozenset(stamp(path, found) for path, found in files.items())


def written_databases(databases: Iterable[Database], present: Files, known: frozenset[bytes]) -> list[Database]:
    """Return the databases of a mount that have content apart from the `known` files."""
    return [
        database
        for database in databases
        if database.is_among(present) and not _content(database.files_among(present)) <= known
    ]


def _content(files: Files) -> frozenset[bytes]:
    return stamps({path: found for path, found in files.items() if found.st_size and not path.endswith(INDEX_SUFFIX)})


def plan_copy(source: Files, present: Files, databases: Sequence[Database], earlier: CopyMark) -> Plan:
    """Plan the copy of the files `source` into a mount that has the files `present`."""
    current = stamps(source)
    written = written_databases(databases, present, current | earlier.placed | earlier.replaceable)
    conflicts = []
    staying: set[str] = set()
    leaving = {path for path, found in present.items() if path in source or stamp(path, found) in earlier.placed}
    for database in databases:
        in_source = database.files_among(source)
        if database not in written:
            leaving.update(database.files_among(present))
        elif _content(in_source) <= earlier.taken:  # the container has nothing that the mount's version didn't start from
            staying.update(in_source, database.files_among(present))
        else:
            conflicts.append(database)
    in_databases = {path for database in databases for path in database.files_among(source)}
    for path in source.keys() & present.keys():
        original = stamp(path, source[path])
        is_superseded = earlier.has_served and original in earlier.taken and path not in in_databases
        if is_superseded or original == stamp(path, present[path]):
            staying.add(path)
    return Plan(sorted(source.keys() - staying), sorted(leaving - staying), conflicts)

"""Brings a commit's files into the volume that replaces a writable directory from git, as `git pull` would (design/volumes).

Only a file that still has the content which git gave it is replaced or deleted. An interrupted merge can be repeated or undone.

VOLUME/_data                   the volume's files
VOLUME/stackd-git              the record of what git has put there, as JSON
VOLUME/stackd-replaced/TIME/   the program's versions of the files for which git's were preferred
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Collection
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path, PurePosixPath
from typing import NamedTuple

import msgspec

from stackd.agent.git_folders.owners import Owner, give_if_unused
from stackd.agent.git_folders.tree import Entry, Tree
from stackd.content.file_versions import FileVersion, versions_in_directory
from stackd.util.files import write_atomic

_RECORD = "stackd-git"
COPIES = "stackd-replaced"
_SEEDED = "stackd-seeded"
"""Marks a volume that 1.6 has filled, even if a task has emptied it since."""

_NUMERIC_USER = re.compile(r"([0-9]{1,9})(?::([0-9]{1,9}))?")


class GitFiles(NamedTuple):
    """The digest of a directory in one commit, and where it is unpacked. One without files is `NO_FILES`."""

    content: str
    directory: Path

    def versions(self) -> dict[str, FileVersion]:
        return versions_in_directory(self.directory) if self.content else {}


NO_FILES = GitFiles("", Path())


class _Copy(msgspec.Struct):
    """The program's version of a file, at `name` among the copies, and the version of git that it had changed."""

    name: str
    base: FileVersion | None


class MergeRecord(msgspec.Struct, kw_only=True):
    """The record of the files that git has put into a volume.

    - `inode`: that of the volume's directory. A restore swaps the directory, and the record then describes other files.
    - `content`: the digest of the directory that was last merged, or None until the volume has been filled.
    - `files`: git's version of each file. It lags behind `content` where the program has changed the file too.
    - `arriving`: the files that unfinished merges may have deleted or written, with the digests of the latter.
    - `copies`: the files that have given way to `content`, and that come back with a rollback.
    - `owned`: the mounted directories that have got their user, with "" for the top. None if the volume had data already.
    """

    inode: int
    content: str | None = None
    files: dict[str, FileVersion] = {}
    arriving: dict[str, list[str]] = {}
    copies: dict[str, _Copy] = {}
    is_complete: bool = False
    owned: list[str] | None = None

    def digests_of(self, path: str) -> list[str]:
        """Return the contents with which a file counts as unchanged by the program."""
        own = [self.files[path].digest] if path in self.files else []
        return [*own, *self.arriving.get(path, ())]


def read_record(folder: Path) -> MergeRecord | None:
    """Return the record of the volume whose files are in `folder`. A damaged one counts as none."""
    with suppress(FileNotFoundError, ValueError):
        record = msgspec.convert(json.loads(folder.with_name(_RECORD).read_bytes()), MergeRecord)
        if record.inode == folder.stat().st_ino:
            return record
    return None


def _write_record(folder: Path, record: MergeRecord) -> None:
    text = json.dumps(msgspec.to_builtins(record))  # unlike msgspec, it takes names that aren't UTF-8
    write_atomic(folder.with_name(_RECORD), text.encode(), mode=0o600, durable=True)


def begin_record(folder: Path, last_used: GitFiles, user: str) -> MergeRecord:
    """Give a volume its first record. A new one goes to the task's `user`, if that is numeric.

    One that has data was moved, restored, filled by hand or by 1.6. It counts as a checkout of the files `last_used` with it.
    """
    record = MergeRecord(inode=folder.stat().st_ino)
    if any(folder.iterdir()) or folder.with_name(_SEEDED).exists():
        record.content = last_used.content
        record.files = last_used.versions()
        record.is_complete = True
    else:
        record.owned = []
        if found := _NUMERIC_USER.fullmatch(user):
            os.chown(folder, int(found[1]), int(found[2] or -1))
    _write_record(folder, record)
    return record


def settle_owner(folder: Path, record: MergeRecord, subpath: str, owner: Owner) -> None:
    """Give a directory of a new volume to the first user that mounts it as writable. Raises OSError."""
    assert record.owned is not None
    with Tree(folder).opened(subpath) as directory:
        give_if_unused(directory, subpath, owner, record.files, record.owned)
    record.owned.append(subpath)
    _write_record(folder, record)


def find_conflicts(folder: Path, record: MergeRecord, deployed: GitFiles, wanted: GitFiles) -> list[str]:
    """Return the files that `wanted` changes since `deployed`, and that a merge would leave alone. Raises OSError."""
    tree = Tree(folder)
    before = deployed.versions()
    after = wanted.versions()
    leaving = {str(path) for name in record.files.keys() - after.keys() for path in (name, *PurePosixPath(name).parents)}
    conflicts = []
    for path, version in sorted(after.items()):
        if any(path in known and known[path].digest == version.digest for known in (before, record.files)):
            continue
        found = tree.find(path)
        if found is None or found.path in leaving:
            continue
        if found.path != path or found.digest not in (version.digest, *record.digests_of(path)):
            conflicts.append(path)
    return conflicts


class Merge:
    """One change of a volume to the files `wanted`. Raises OSError.

    `prefers_git` says for a path whether the program's version gives way. The `mount_points` of tasks must keep their inodes.
    """

    def __init__(
        self,
        folder: Path,
        record: MergeRecord,
        wanted: GitFiles,
        prefers_git: Callable[[str], bool],
        mount_points: Collection[str],
    ) -> None:
        self._folder = folder
        self._tree = Tree(folder)
        self._record = record
        self._wanted = wanted
        self._prefers_git = prefers_git
        self._mount_points = mount_points
        self._time = datetime.now(UTC).strftime("%Y%m%dT%H%M%S.%fZ")

    def run(self) -> list[str]:
        """Change the files, and return those that stay because the program has changed them too."""
        record = self._record
        versions = self._wanted.versions()
        paths = sorted({*record.files, *record.arriving, *versions})
        changed = [path for path in paths if path in record.arriving or record.files.get(path) != versions.get(path)]
        for path in changed:
            if path not in versions:
                record.arriving.setdefault(path, [])
            elif versions[path].digest not in record.digests_of(path):
                record.arriving.setdefault(path, []).append(versions[path].digest)
        record.is_complete = False
        _write_record(self._folder, record)

        if record.content != self._wanted.content:
            self._return_copies(versions)
        for path in changed:  # deletions come first, because a file may take the name of a directory
            if path not in versions:
                self._delete(path)
        conflicts = [path for path in changed if path in versions and not self._deliver(path, versions[path])]
        record.content = self._wanted.content
        record.arriving = {}
        record.is_complete = not conflicts
        _write_record(self._folder, record)
        return conflicts

    def _is_from_git(self, path: str, found: Entry) -> bool:
        return found.path == path and found.digest in self._record.digests_of(path)

    def _return_copies(self, versions: dict[str, FileVersion]) -> None:
        """Put back the program's files that the last change has set aside, if this one undoes that change."""
        for path, copy in self._record.copies.items():
            source = self._folder.with_name(COPIES) / copy.name
            found = self._tree.find(path)
            if versions.get(path) != copy.base or not source.is_file() or not (found and self._is_from_git(path, found)):
                continue
            self._tree.move_in(source, path)
            if copy.base is None:
                self._record.files.pop(path, None)
            else:
                self._record.files[path] = copy.base
        self._record.copies = {}

    def _delete(self, path: str) -> None:
        """Delete a file that has left git. One that the program has changed is its data, and stays."""
        found = self._tree.find(path)
        if found is not None:
            if not self._is_from_git(path, found) or path in self._mount_points:
                return
            self._tree.remove(path, self._mount_points)
        self._record.files.pop(path, None)

    def _deliver(self, path: str, version: FileVersion) -> bool:
        """Give a file the commit's version, or return False if the program's is in the way."""
        base = self._record.files.get(path)
        found = self._tree.find(path)
        source = self._wanted.directory / path
        is_same_text = base is not None and base.digest == version.digest
        if found is None:
            if not is_same_text or path in self._record.arriving:
                self._tree.put(path, source)
        elif found.path == path and found.digest == version.digest:
            pass
        elif self._is_from_git(path, found):
            write = self._tree.overwrite if path in self._mount_points else self._tree.put
            write(path, source)
        elif not is_same_text:
            if not self._prefers_git(path):
                return False
            self._set_aside(found.path, path, source)
        if found is not None and version.is_executable != (base is not None and base.is_executable):
            with suppress(NotADirectoryError):
                self._tree.set_executable(path, version.is_executable)
        self._record.files[path] = version
        return True

    def _set_aside(self, obstacle: str, path: str, source: Path) -> None:
        name = f"{self._time}/{obstacle}"
        copy = self._folder.with_name(COPIES) / name
        self._tree.move_out(obstacle, copy)
        self._tree.put(path, source, like=copy.lstat())
        if obstacle == path:
            self._record.copies[path] = _Copy(name, self._record.files.get(path))

"""Tells an unmounted disk from deleted files, by remembering the mount points that a directory's stacks were read from.

The record is on the manager's own disk, so it also covers a host that starts without the mount.

Device numbers can't identify the disks, because they change between boots.
"""

from __future__ import annotations

import json
import os
import shlex
from collections.abc import Callable, Iterable, Set
from contextlib import suppress
from pathlib import Path, PurePath

import msgspec

from stackd.base.errors import StackdError
from stackd.gitops.snapshot import SourceSnapshot
from stackd.util.files import write_atomic

UNMOUNTED = "source.directory.unmounted"


class _Record(msgspec.Struct, frozen=True):
    """The mount points that the files with the digest `label` were on."""

    root: str
    label: str = ""
    mount_points: frozenset[str] = frozenset()


class Disks:
    """The file systems of the directory `root`. `mount_points` lists those that are mounted on the host now."""

    def __init__(self, root: Path, record: Path, mount_points: Callable[[], Set[str]]) -> None:
        self.mount_points = mount_points
        self._root = os.fspath(root)
        self._record = record

    def check(self, snapshot: SourceSnapshot, files: Iterable[str], mounted_before: Set[str]) -> None:
        """Accept a snapshot that was just read from `files`. Raises StackdError if a disk was missing meanwhile.

        A disk isn't missed if the files are the same without it, as after they were moved to another.
        """
        known = self._load()
        mounted = self.mount_points()
        missing = known.mount_points - (mounted_before & mounted)
        if missing and snapshot.label != known.label:
            record = shlex.quote(os.path.abspath(self._record))
            hint = f"mount it, or if it is gone for good, run `rm {record}` on that host"
            raise StackdError(UNMOUNTED, f"cannot read {self._root}: {min(missing)} is no longer mounted", hint=hint)
        used = self._folders_above(files).intersection(mounted) - {"/"}
        if snapshot.problems or snapshot.broken:  # an error may have kept some files from being read
            used |= known.mount_points - missing
        found = _Record(self._root, snapshot.label, used)
        if found != known and (used or known.mount_points):
            self._save(found)

    def _folders_above(self, files: Iterable[str]) -> frozenset[str]:
        """Return the real paths of all folders on the way to the files, and to the targets of symlinks."""
        written = {os.path.join(self._root, file) for file in files}
        targets = {os.path.realpath(path) for path in written if os.path.islink(path)}
        folders = _with_parents({self._root, *map(os.path.dirname, written | targets)})
        return _with_parents({os.path.realpath(folder) for folder in folders})

    def _load(self) -> _Record:
        with suppress(OSError, ValueError, msgspec.ValidationError):  # without a record, today's mounts count
            record = msgspec.convert(json.loads(self._record.read_bytes()), _Record)
            if record.root == self._root:
                return record
        return _Record(self._root)

    def _save(self, record: _Record) -> None:
        try:
            self._record.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_atomic(self._record, json.dumps(msgspec.to_builtins(record)).encode(), durable=True)
        except OSError as error:
            raise StackdError("source.failed", f"cannot record the mount points in {self._record}: {error}") from error


def _with_parents(folders: Set[str]) -> frozenset[str]:
    return frozenset(folders).union(str(parent) for folder in folders for parent in PurePath(folder).parents)

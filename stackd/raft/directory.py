"""Locks, creates and opens a member's Raft directory.

    DATA_DIR/lock                 locked while a process uses DATA_DIR; contains its PID
    DATA_DIR/raft/identity.json   the cluster ID and node ID
    DATA_DIR/raft/log-*           see wal.py
    DATA_DIR/raft/snapshot-*      see snapshot.py

A new directory is built under a temporary name and renamed into place, so a crash cannot leave it incomplete. An incomplete
directory is therefore rejected and left unchanged.
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import msgspec

from stackd.base.errors import StackdError
from stackd.raft.disk import SystemDisk, os_error_text, sync_directory, write_all
from stackd.raft.entry import StorageFailed
from stackd.raft.frame import RESTORE_HINT, RaftIdentity
from stackd.raft.sealing import Keyring
from stackd.raft.wal import WriteAheadLog

_IDENTITY = "identity.json"
_IDENTITY_FORMAT = 1


class DirectoryLock:
    """An exclusive flock on a data directory, held until `release` is called or the process exits."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    @classmethod
    def acquire(cls, data_dir: Path) -> DirectoryLock:
        """Lock `data_dir`, creating it if necessary.

        Raises StackdError("raft.directory.in_use") with the PID of the lock holder, or ("raft.directory.unusable").
        """
        try:
            data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
            descriptor = os.open(data_dir / "lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
        except OSError as exc:
            raise _unusable_error(data_dir, exc) from exc
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            # Overwrite, then truncate: this reuses the previous PID's disk block, so it works on a full disk.
            os.ftruncate(descriptor, os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0))
        except BlockingIOError as exc:
            holder = os.pread(descriptor, 32, 0).decode("ascii", "replace").strip()
            os.close(descriptor)
            raise _in_use_error(data_dir, holder) from exc
        except OSError as exc:
            os.close(descriptor)
            raise _unusable_error(data_dir, exc) from exc
        return cls(descriptor)

    def release(self) -> None:
        os.close(self._descriptor)


@dataclass(frozen=True, slots=True)
class RaftDirectory:
    """An opened directory that holds a Raft member's log and snapshots, with the cluster ID and node ID recorded in it."""

    disk: SystemDisk
    identity: RaftIdentity


class _IdentityFile(msgspec.Struct, frozen=True, kw_only=True):
    format: int
    cluster: str
    member: str


def is_created(path: Path) -> bool:
    """Return True if a Raft directory, complete or not, exists at `path`. An empty directory does not count."""
    return path.exists() and (not path.is_dir() or any(path.iterdir()))


def open_directory(path: Path, keys: Keyring, identity_if_new: RaftIdentity) -> RaftDirectory:
    """Open the Raft directory at `path`, creating it with an empty log if needed.

    The caller must hold the data directory lock. Raises StackdError with raft.directory.incomplete, .damaged_identity,
    .newer_version or .unusable, or StorageFailed if there is no space to create it.
    """
    if not is_created(path):
        create_directory(path, identity_if_new, lambda disk: WriteAheadLog.create(disk, keys, identity_if_new))
    return read_directory(path)


def read_directory(path: Path) -> RaftDirectory:
    """Open the existing Raft directory at `path`.

    Raises StackdError with raft.directory.incomplete, .damaged_identity, .newer_version or .unusable.
    """
    try:
        return RaftDirectory(SystemDisk(path), _read_identity(path))
    except OSError as exc:
        raise _unusable_error(path, exc) from exc


def create_directory(path: Path, identity: RaftIdentity, fill: Callable[[SystemDisk], None]) -> None:
    """Create a Raft directory at `path`, calling `fill` to write its log and snapshot.

    On any error, nothing is left at `path`. Raises StorageFailed.
    """
    unfinished = path.with_name(path.name + ".new")
    try:
        _remove_unfinished(unfinished)
        unfinished.mkdir(mode=0o700, parents=True)
        try:
            disk = SystemDisk(unfinished)
            _write_identity(disk, identity)
            fill(disk)
            os.rename(unfinished, path)
        except BaseException:
            _remove_unfinished(unfinished)
            raise
        sync_directory(path.parent)
    except OSError as exc:
        raise StorageFailed(f"cannot create {path}: {os_error_text(exc)}") from exc


def _write_identity(disk: SystemDisk, identity: RaftIdentity) -> None:
    file = disk.create(_IDENTITY)
    try:
        stored = _IdentityFile(format=_IDENTITY_FORMAT, cluster=identity.cluster, member=identity.member)
        write_all(file, msgspec.json.format(msgspec.json.encode(stored)) + b"\n")
        file.sync()
    finally:
        file.close()


def _remove_unfinished(path: Path) -> None:
    """Remove the temporary directory left by a failed attempt to create a Raft directory. It never contains acknowledged
    data.
    """
    if path.exists():
        for file in path.iterdir():
            file.unlink()
        path.rmdir()


def _read_identity(path: Path) -> RaftIdentity:
    file = path / _IDENTITY
    try:
        content = file.read_bytes()
    except FileNotFoundError as exc:
        message = f"data directory {path} is incomplete: {_IDENTITY} is missing"
        raise StackdError("raft.directory.incomplete", message, hint=RESTORE_HINT) from exc
    try:
        stored = msgspec.json.decode(content, type=_IdentityFile)
    except msgspec.DecodeError as exc:
        raise StackdError("raft.directory.damaged_identity", f"cannot parse {file}: {exc}", hint=RESTORE_HINT) from exc
    if stored.format > _IDENTITY_FORMAT:
        raise StackdError(
            "raft.directory.newer_version", f"{path} was created by a newer version of stackd", hint="upgrade stackd"
        )
    return RaftIdentity(stored.cluster, stored.member)


def _in_use_error(data_dir: Path, holder: str) -> StackdError:
    return StackdError(
        "raft.directory.in_use",
        f"{data_dir} is in use by process {holder or 'unknown'}",
        hint="stop the process that uses the data directory, or choose another directory with --data-dir",
    )


def _unusable_error(path: Path, error: OSError) -> StackdError:
    return StackdError("raft.directory.unusable", f"cannot use {path}: {os_error_text(error)}")

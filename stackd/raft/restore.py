"""Disaster recovery: restore a Raft directory from a backup, or force a single-member cluster after quorum loss.

Both produce a membership that contains only this member and has a new epoch. Members of the old epoch may have entries that
this log lacks, so they are ignored and must rejoin with empty directories. Never do either while a majority of the old members
is still running: the result would be two clusters.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from stackd.base.errors import StackdError
from stackd.base.records import encode
from stackd.raft.backup import BackupReader, open_backup
from stackd.raft.directory import create_directory, is_created, read_directory
from stackd.raft.disk import Disk, os_error_text
from stackd.raft.entry import StorageFailed
from stackd.raft.frame import FileRecord, Kind, RaftIdentity
from stackd.raft.membership import Membership, decode_membership
from stackd.raft.recovery import read_log
from stackd.raft.sealing import Keyring, Sealer
from stackd.raft.snapshot import SnapshotStore
from stackd.raft.storage import read_history
from stackd.raft.wal import WriteAheadLog


def restore(
    backup_path: Path, path: Path, keys: Keyring, sealer: Sealer, member: str, address: str = "", entries: Sequence[bytes] = ()
) -> RaftIdentity:
    """Create the Raft directory `path` from a backup file, with `member` as the cluster's only member, and return the cluster
    ID and node ID.

    `entries` are appended to the log. `sealer` decrypts the backup, and `keys` encrypt the new files. Raises
    StackdError("raft.restore.not_empty") if `path` is not empty, StackdError if the backup cannot be read (see `open_backup`),
    or StorageFailed. A failed restore leaves nothing behind.
    """
    if is_created(path):
        message = f"cannot restore into {path}: the directory is not empty"
        raise StackdError(
            "raft.restore.not_empty", message, hint="restore into a new data directory, or move the existing one away first"
        )
    with open_backup(backup_path, sealer) as backup:
        identity = RaftIdentity(backup.identity.cluster, member)
        create_directory(path, identity, lambda disk: _write_from_backup(disk, keys, identity, backup, address, entries))
    return identity


def recover(path: Path, keys: Keyring, initial: Membership, address: str = "") -> Membership:
    """Recover from quorum loss by making the node whose Raft directory is `path` the only member, keeping its whole log. Return
    the new membership.

    The caller must have exclusive use of the directory. `initial` is the membership to use if the directory has none. Without
    `address`, the member keeps its current address. The change is a single write, so it is atomic across a crash. Raises the
    same errors as opening the directory.
    """
    directory = read_directory(path)
    return recover_disk(directory.disk, keys, directory.identity, initial, address)


def recover_disk(disk: Disk, keys: Keyring, identity: RaftIdentity, initial: Membership, address: str = "") -> Membership:
    """Force a single-member Raft cluster after quorum loss, working on an already opened Raft directory."""
    history = read_history(disk, keys, identity, initial)
    try:
        recovered = read_log(disk, keys, identity)
        SnapshotStore(disk, keys, identity).adopt_installed(recovered.state.snapshot.index)
        log = WriteAheadLog.resume(disk, keys, identity, recovered)
        try:
            return _append_sole_membership(log, identity.member, history.last_membership, address)
        finally:
            log.close()
    except OSError as exc:
        raise StorageFailed(f"cannot recover {disk.path_of('')}: {os_error_text(exc)}") from exc


def _write_from_backup(
    disk: Disk, keys: Keyring, identity: RaftIdentity, backup: BackupReader, address: str, last_entries: Sequence[bytes]
) -> None:
    """Write the backup's snapshot and entries to `disk`, followed by a single-member membership entry."""
    WriteAheadLog.create(disk, keys, identity)
    at, membership = backup.position, backup.membership
    chunks = backup.chunks()
    if at.index:
        SnapshotStore(disk, keys, identity).write(at, chunks, encode(membership))
    elif any(chunks):
        raise backup.damaged("it has snapshot data at index 0")
    log = WriteAheadLog.resume(disk, keys, identity, read_log(disk, keys, identity))
    try:
        if at.index:
            log.write([FileRecord(Kind.SNAPSHOT, at.index, at.term)])
        for entry in backup.entries():
            log.write([entry])
            if entry.kind is Kind.MEMBERS:
                membership = decode_membership(entry.body)
        _append_sole_membership(log, identity.member, membership, address)
        for body in last_entries:
            log.append([FileRecord(Kind.ENTRY, log.state.last.index + 1, log.state.last.term, body)])
    finally:
        log.close()


def _append_sole_membership(log: WriteAheadLog, member: str, current: Membership, address: str) -> Membership:
    """Append a membership entry that makes `member` the only member.

    The entry uses a new term in which no leader was elected, so it cannot be confused with an entry of the old members.
    """
    index, term = log.state.last.index + 1, max(log.state.term, log.state.last.term) + 1
    own_address = address or current.addresses.get(member, "")
    sole = Membership.sole(member, own_address, epoch=current.epoch + 1, index=index).at_level(current.feature_level)
    vote = FileRecord(Kind.VOTE, term=term, body=member.encode())
    log.append([vote, FileRecord(Kind.MEMBERS, index, term, encode(sole))])
    return sole

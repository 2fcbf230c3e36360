"""Offline operations on a data directory: backup, restore, and recovery from a lost quorum or an expired root certificate.

A restored node is a new node with its own ID and keys, and is the only manager of the cluster in the backup. If that cluster
had a CA, the node gets a certificate from the same root, so that the existing nodes accept it.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import msgspec

from stackd.base.errors import Refused
from stackd.base.formatting import describe_expiry
from stackd.base.ids import Entropy, NodeId, new_id
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import Instant
from stackd.daemon.clock import SystemClock
from stackd.daemon.executors import DOCKER, choose_executor, docker_host
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.listen_addresses import Addresses, resolve_addresses
from stackd.daemon.state.ca_copy import CaCopy
from stackd.daemon.state.credentials import Credentials
from stackd.daemon.state.data_dir import DataDir, NodeMode
from stackd.daemon.state.identity import Identity
from stackd.engine.admit.admission import admit
from stackd.engine.admit.inputs import (
    RaiseLevel,
    ReportClusterRestore,
)
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import drafting
from stackd.engine.state.store import Store, encode_transaction
from stackd.engine.state.values import Role
from stackd.engine.upgrade.slices import conversion_slices
from stackd.manager.auth.issuer import Issuer, with_extended_roots
from stackd.manager.core.reply import accepted
from stackd.raft.backup import BackupReader, content_of, open_backup, read_embedded_key_file, write_backup
from stackd.raft.directory import DirectoryLock
from stackd.raft.frame import Kind
from stackd.raft.membership import Membership, decode_membership
from stackd.raft.restore import recover, restore
from stackd.security.authority import roots_expiry
from stackd.security.identity import NodeKey
from stackd.security.keyring import NodeKeys
from stackd.security.keys import Purpose


@dataclass(frozen=True, slots=True)
class RestoreResult:
    """The result of a restore: the new node's identity, the time of the backup's last write, and its numbers of stacks and
    nodes.
    """

    identity: Identity
    as_of: Instant
    stacks: int
    nodes: int
    has_extended_root: bool


def back_up(data_dir: Path, path: Path, unlock_key: str = "") -> None:
    """Write a backup of the manager in `data_dir` to `path`. Raises Refused("daemon.not_a_manager"), or errors from opening the
    keys or log, or from writing the backup.
    """
    with _manager_at(data_dir) as directory:
        keys = directory.open_keys(unlock_key)
        content = content_of(directory.log, keys.log, _first_membership(directory.identity))
        write_backup(path, content, keys.cluster.sealer(Purpose.BACKUP), keys.copy())


def force_new(data_dir: Path, unlock_key: str = "") -> Identity:
    """Make the stopped manager in `data_dir` the only manager of its cluster, keeping its whole Raft log, to recover from a
    lost quorum. Raises Refused("daemon.not_a_manager"), or errors from opening the keys or the log.
    """
    with _manager_at(data_dir) as directory:
        keys = directory.open_keys(unlock_key)
        recover(directory.log, keys.log, _first_membership(directory.identity))
        directory.exclusion.unlink(missing_ok=True)
        return directory.identity


def recover_root(data_dir: Path, unlock_key: str = "") -> Identity:
    """Make the stopped manager in `data_dir` trust an extension of its expired root. At its next start it signs itself a
    certificate, and as the leader it stores the extension (`manager.auth.expiries`).

    Raises Refused with daemon.not_a_manager, cluster.authority.missing or cluster.root.valid, or errors from opening the keys.
    """
    with _manager_at(data_dir) as directory:
        clock, sealer = SystemClock(), directory.open_keys(unlock_key).cluster.sealer(Purpose.AUTHORITY)
        issuer = Issuer(CaCopy(data_dir).load, sealer, clock)
        if (roots := issuer.extended_roots()) == issuer.roots:
            message = f"nothing to recover: the root certificate {describe_expiry(roots_expiry(roots), clock.now())}"
            raise Refused(
                "cluster.root.valid", message, hint="to replace it, start the daemon and run `stackd cluster ca rotate`"
            )
        Credentials.load(data_dir).trust(roots)
        return directory.identity


def restore_node(
    backup: Path, options: UpOptions, *, listen: str = "", advertise: str = "", unlock_key: str = ""
) -> RestoreResult:
    """Restore `backup` into the data directory in `options`, as the cluster's only manager. Addresses are HOST[:PORT], or ""
    for the default.

    Raises Refused("daemon.restore.not_empty"), or errors from reading the backup or choosing an address. On error, the
    directory is left as it was.
    """
    with _directory(options.data_dir) as directory:
        if directory.mode is not NodeMode.IDLE or directory.key.exists():
            hint = "restore into another --data-dir, or move the existing data directory away first"
            raise Refused("daemon.restore.not_empty", f"{options.data_dir} already contains a node", hint=hint)
        old_keys = NodeKeys.parse(read_embedded_key_file(backup), directory.key, unlock_key)
        with open_backup(backup, old_keys.cluster.sealer(Purpose.BACKUP)) as opened:
            cluster, store = opened.identity.cluster, _state_in(opened)
        view = store.view
        addresses = resolve_addresses(listen, advertise) if view.authority is not None else None
        port = view.cluster.data_path_port if view.cluster is not None else 0
        identity = msgspec.structs.replace(_new_identity(options, cluster, addresses), data_path_port=port)
        try:
            _write_manager_state(directory, backup, old_keys, identity, addresses, store)
        except BaseException:
            directory.reset()
            raise
        has_expired = view.authority is not None and roots_expiry(view.authority.root_pem) <= SystemClock().now()
        return RestoreResult(identity, view.now, len(view.stacks), len(view.nodes), has_expired)


def _write_manager_state(
    directory: DataDir,
    backup: Path,
    old_keys: NodeKeys,
    identity: Identity,
    addresses: Addresses | None,
    store: Store,
) -> None:
    """Write a manager's keys, identity, certificate and, last of all, its Raft log."""
    keys = old_keys.copy_to(directory.key)
    authority = store.view.authority
    if authority is None:
        directory.save(identity)
    else:
        clock, key = SystemClock(), NodeKey.create()
        sealer = keys.cluster.sealer(Purpose.AUTHORITY)
        roots = Issuer(lambda: authority, sealer, clock).extended_roots()
        issuer = Issuer(lambda: with_extended_roots(authority, roots, clock.now()), sealer, clock)
        certificate = issuer.issue_node(key.request(), identity.node_id, Role.MANAGER)
        directory.save_membership(identity, certificate, key, roots, clock.now())
    entries = restore_entries(store, SystemClock().now(), random.SystemRandom())
    raft_address = addresses.advertise.consensus if addresses is not None else ""
    restore(
        backup,
        directory.log,
        keys.log,
        keys.cluster.sealer(Purpose.BACKUP),
        identity.node_id,
        raft_address,
        entries,
    )


def restore_entries(backed_up: Store, now: Instant, entropy: Entropy) -> list[bytes]:
    """Return the log entries that convert a backup's old records, and record the restore.

    The new manager is the only one, so it can raise the feature level. A leader then converts only what needs that level.
    """
    store = backed_up.fork()
    entries = []
    for decision in conversion_slices(store.view, now, entropy):
        assert decision.transaction is not None
        entries.append(encode_transaction(decision.transaction))
        store.apply(store.index + 1, entries[-1])
    with drafting(store.view, max(store.view.now, now), entropy) as draft:
        for given in (RaiseLevel(level=FEATURE_LEVEL), ReportClusterRestore()):
            accepted(admit(draft, Dirty(), given))
        transaction = draft.transaction()
    if transaction is not None:
        entries.append(encode_transaction(transaction))
    return entries


def _new_identity(options: UpOptions, cluster: str, addresses: Addresses | None) -> Identity:
    executor = choose_executor(options, None, tasks_known=False)
    advertise = str(addresses.advertise) if addresses is not None else ""
    return Identity(
        node_id=NodeId(new_id(random.SystemRandom())),
        cluster_id=cluster,
        executor=executor,
        docker_host=docker_host(options) if executor == DOCKER else "",
        listen=str(addresses.listen) if addresses is not None else "",
        advertise=advertise,
        managers=(advertise,) if advertise else (),
    )


def _state_in(backup: BackupReader) -> Store:
    """Return the cluster state in a backup, including its trailing log entries. This reads the whole backup."""
    snapshot = b"".join(backup.chunks())
    store = Store.restore(snapshot) if snapshot else Store()
    for entry in backup.entries():
        if entry.kind is Kind.ENTRY:
            store.apply(entry.index, entry.body)
    return store


def _first_membership(identity: Identity) -> Membership:
    """Return the Raft membership to use until the log records one."""
    return decode_membership(identity.membership) if identity.membership else Membership.sole(identity.node_id)


@contextmanager
def _manager_at(data_dir: Path) -> Iterator[DataDir]:
    with _directory(data_dir) as directory:
        if directory.mode not in (NodeMode.ALONE, NodeMode.MANAGER):
            raise Refused(
                "daemon.not_a_manager",
                f"the node in {data_dir} is not a manager",
                hint="run this command on a node that was a manager",
            )
        yield directory


@contextmanager
def _directory(data_dir: Path) -> Iterator[DataDir]:
    """Lock the data directory for the duration of the block. Raises StackdError("raft.directory.in_use") if a daemon is using
    it.
    """
    lock = DirectoryLock.acquire(data_dir)
    try:
        yield DataDir(data_dir)
    finally:
        lock.release()

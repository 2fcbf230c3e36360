"""The data directory, whose contents determine the node's role at startup.

    node.json   raft/     tls/      role
    -           -         -         none yet: the node waits, or creates a single-node cluster
    present     present   -         the manager of a single-node cluster, without listeners
    present     present   present   a manager, or with raft/excluded a former one
    present     -         present   a worker, or about to become a manager if it has a manager certificate

Each role change atomically creates or removes one file, so a crash leaves either the old or the new role. `agent/` and the
executors' directories hold task state, and don't affect the role.
"""

from __future__ import annotations

import enum
import logging
import shutil
from pathlib import Path

import msgspec

from stackd.base.errors import StackdError
from stackd.base.time import Instant
from stackd.daemon.state.credentials import DIRECTORY as TLS
from stackd.daemon.state.credentials import Credentials, write_private
from stackd.daemon.state.identity import Identity, forget_identity, load_identity, save_identity
from stackd.raft.directory import RaftDirectory, is_created, open_directory
from stackd.raft.frame import RaftIdentity as LogIdentity
from stackd.security import keyfile
from stackd.security.identity import NodeKey
from stackd.security.keyring import NodeKeys
from stackd.security.keys import RootKey
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

_JOINING_KEY = "joining.pem"


class NodeMode(enum.StrEnum):
    """The node's role according to the files in its data directory. IDLE is in no cluster, and ALONE is a single-node cluster
    that others can't join yet.
    """

    IDLE = "idle"
    ALONE = "alone"
    WORKER = "worker"
    MANAGER = "manager"


class DataDir:
    """The node's data directory at `path`, with its identity, certificates and Raft log. The caller must hold the directory's
    lock.
    """

    def __init__(self, path: Path) -> None:
        """Load the data directory. Raises StackdError("daemon.identity.damaged"), the errors of `Credentials.load`, or
        StackdError("daemon.identity.missing") if there is a Raft log but no identity: with a new ID the node wouldn't find its
        tasks.
        """
        self.path = path
        self._identity = load_identity(path)
        if self._identity is None and is_created(self.log):
            raise StackdError(
                "daemon.identity.missing",
                f"{path} contains a Raft log, but its node.json is missing",
                hint=keyfile.REPLACE_NODE_HINT,
            )
        self.credentials = Credentials.load(path) if self._identity is not None and Credentials.exist(path) else None
        self.excluded_by = self.exclusion.read_text(errors="replace") if self.exclusion.exists() else ""
        """The address of the manager that has continued the cluster without this one, or ""."""

    @property
    def saved_identity(self) -> Identity | None:
        """Return the node's identity, or None if it has none yet."""
        return self._identity

    @property
    def identity(self) -> Identity:
        """Return the node's identity, which must exist."""
        assert self._identity is not None
        return self._identity

    @property
    def mode(self) -> NodeMode:
        if self._identity is None:
            return NodeMode.IDLE
        if self.credentials is not None:
            return NodeMode.MANAGER if is_created(self.log) else NodeMode.WORKER
        return NodeMode.ALONE if is_created(self.log) else NodeMode.IDLE

    def save(self, identity: Identity) -> None:
        """Save `identity` as the node's identity. Raises StackdError("daemon.identity.not_written")."""
        if identity != self._identity:
            save_identity(self.path, identity)
            self._identity = identity

    def save_managers(self, managers: tuple[str, ...]) -> None:
        """Save the managers' addresses, so that this node can find them at its next start. An empty list is ignored."""
        if managers:
            self.save(msgspec.structs.replace(self.identity, managers=managers))

    # Manager state

    def open_keys(self, unlock_key: str = "") -> NodeKeys:
        """Open the file with a manager's encryption keys, or create it for a new cluster. `unlock_key` is needed if autolock is
        on. Raises the errors of `NodeKeys.open` and `NodeKeys.create`.
        """
        if self.key.exists() or is_created(self.log):
            return NodeKeys.open(self.key, unlock_key)
        return NodeKeys.create(self.key)

    def has_autolock(self) -> bool:
        """Return True if a daemon needs an unlock key to start as this manager."""
        try:
            contents = keyfile.read(self.key)
        except StackdError:  # a worker has no key file, and no unlock key opens a damaged one
            return False
        return isinstance(contents, keyfile.KeyFileContents) and contents.has_autolock

    def open_log(self, keys: NodeKeys) -> RaftDirectory:
        """Open the Raft log, creating an empty one if necessary. Raises the errors of `open_directory`."""
        identity = self.identity
        return open_directory(self.log, keys.log, LogIdentity(identity.cluster_id, identity.node_id))

    def become_manager(self, cluster_key: bytes, unlock_key: str, membership: bytes) -> None:
        """Write the files that a new manager of an existing cluster needs, with the Raft log last. Propagates errors from
        creating them.
        """
        self.remove_manager_state()
        keys = NodeKeys.create(self.key, RootKey(cluster_key))
        keys.set_unlock_key(unlock_key)
        self.save(msgspec.structs.replace(self.identity, membership=membership))
        self.open_log(keys)

    def exclude(self, survivor: str) -> None:
        """Record that the manager at the address `survivor` has continued the cluster without this one. The log stays, because
        it may have entries that exist nowhere else.
        """
        self.excluded_by = survivor
        try:
            write_atomic(self.exclusion, survivor.encode(), mode=0o600)
        except OSError as error:  # the next daemon asks its peers again
            log.warning("failed to record that this manager is excluded: reason=%s", error)

    def remove_manager_state(self) -> None:
        """Delete the Raft log and the key file. The log is renamed first, which atomically ends the manager role."""
        if is_created(self.log):
            gone = self.log.with_name("raft.gone")
            shutil.rmtree(gone, ignore_errors=True)
            self.log.rename(gone)
        shutil.rmtree(self.log.with_name("raft.gone"), ignore_errors=True)
        self.key.unlink(missing_ok=True)
        self.excluded_by = ""

    # Cluster membership

    def joining_key(self) -> NodeKey:
        """Return the private key for a cluster join request. It is reused until a join succeeds, so that retries count as the
        same node.
        """
        path = self.path / _JOINING_KEY
        if path.exists():
            return NodeKey.load(path.read_bytes())
        key = NodeKey.create()
        write_private(path, key.pem())
        return key

    def save_membership(self, identity: Identity, certificate: bytes, key: NodeKey, roots: bytes, now: Instant) -> None:
        """Save the identity and first certificate of a new cluster member. Raises the errors of `Credentials.create`."""
        self.save(identity)
        self.credentials = Credentials.create(self.path, certificate, key, roots, now)
        (self.path / _JOINING_KEY).unlink(missing_ok=True)

    def reset(self) -> None:
        """Delete the node's identity and all cluster data. Its tasks must already be gone."""
        for directory in (self.path / TLS, self.contents, self.files, self.cache, self.task_logs, self.builds, self.history):
            shutil.rmtree(directory, ignore_errors=True)
        self.offline_state.unlink(missing_ok=True)
        self.credentials = None
        self.remove_manager_state()
        forget_identity(self.path)
        self._identity = None

    @property
    def offline_state(self) -> Path:
        """Return the file with what the node needs to start without a leader."""
        return self.path / "offline"

    @property
    def log(self) -> Path:
        """Return the path of the Raft log directory."""
        return self.path / "raft"

    @property
    def exclusion(self) -> Path:
        """Return the file that stores `excluded_by`. It is in the log's directory, so that both are removed together."""
        return self.log / "excluded"

    @property
    def contents(self) -> Path:
        """Return the directory of large files that are stored by digest outside Raft, such as image archives
        (`stackd.content`).
        """
        return self.path / "content"

    @property
    def files(self) -> Path:
        """Return the directory with this node's copies of the git repository files that tasks bind-mount
        (`agent.tasks.mounted_files`).
        """
        return self.path / "files"

    @property
    def cache(self) -> Path:
        """Return the cache directory, which holds restic's repository cache."""
        return self.path / "cache"

    @property
    def builds(self) -> Path:
        """Return the directory with the contexts that this node builds images from."""
        return self.path / "builds"

    @property
    def history(self) -> Path:
        """Return the directory with the last thirty days of usage, requests and events."""
        return self.path / "history"

    @property
    def task_logs(self) -> Path:
        """Return the directory with the logs of removed tasks."""
        return self.path / "logs"

    @property
    def key(self) -> Path:
        """Return the path of a manager's key file."""
        return self.path / "key"

"""A cluster that starts on the previous release, and whose nodes change their version one at a time."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from stackd.api.cluster import SET_AUTOLOCK, AutolockRequest
from stackd.api.node import UNLOCK, UnlockRequest
from stackd.base.records import encode
from stackd.engine.state.store import Store
from stackd.engine.state.view import TABLE_OF
from tests.released.applied import last_entry, state_at
from tests.released.releases import Release
from tests.support.hosts.cluster import Cluster, ClusterNode
from tests.support.hosts.node import STACKD

MANAGERS = 3

_IGNORE_NON_LOG_FILES = shutil.ignore_patterns("process", "agent", "docker", "git", "*.sock", "*.new", "lock")


class MixedCluster:
    """Three managers, and any further nodes of `cluster` as workers."""

    def __init__(self, cluster: Cluster, release: Release) -> None:
        self.cluster = cluster
        self.release = release
        self.managers = cluster.nodes[:MANAGERS]
        self.unlock_key = ""
        for node in cluster.nodes:
            node.program = release.program

    def start(self) -> None:
        self.cluster.start()
        self.cluster.form(MANAGERS)

    def enable_autolock(self) -> None:
        with self.managers[0].client() as client:
            self.unlock_key = client.call(SET_AUTOLOCK, AutolockRequest(on=True)).key

    def restart(self, node: ClusterNode, program: Sequence[str]) -> None:
        """Restart a node on the same data directory with the given version, and wait until the cluster is whole again."""
        assert node.stop() == 0
        node.program = program
        node.start()
        if self.unlock_key and node in self.managers:
            node.eventually(lambda: node.state == "locked", "the manager is locked")
            with node.client() as client:
                client.call(UNLOCK, UnlockRequest(key=self.unlock_key))
        self.cluster.until_ready(MANAGERS)

    def lead_with(self, program: Sequence[str], *nodes: ClusterNode) -> None:
        """Give `nodes` a version, and restart the leader if it has another one. At most one manager may."""
        for node in nodes:
            self.restart(node, program)
        if (leader := self.cluster.leader()).program != program:
            self.restart(leader, leader.program)
        assert self.cluster.leader().program == program

    def level(self) -> int:
        """Assert that all managers have the same state, and return its feature level.

        Each manager's log is replayed by that manager's version. A log that was copied in the middle of a write is copied
        again.
        """
        found: int = self.cluster.eventually(self._level, "all logs can be read")
        return found

    def _level(self) -> int:
        with tempfile.TemporaryDirectory() as directory:
            copies = {
                node: shutil.copytree(node.data, Path(directory) / node.name, ignore=_IGNORE_NON_LOG_FILES)
                for node in self.managers
            }
            index = min(last_entry(copy, self.unlock_key) for copy in copies.values())
            stores = [Store.restore(self._applied(node, copy, index)) for node, copy in copies.items()]
        first, *others = map(_rows, stores)
        for other in others:
            differing = {key for key in first.keys() | other.keys() if first.get(key) != other.get(key)}
            assert not differing, f"the managers' states differ in {sorted(differing)}"
        cluster = stores[0].view.cluster
        assert cluster is not None
        return cluster.feature_level

    def _applied(self, node: ClusterNode, data_dir: Path, index: int) -> bytes:
        if node.program == STACKD:
            return state_at(data_dir, self.unlock_key, index)
        command = [*self.release.replay_command(), str(data_dir), self.unlock_key, str(index)]
        return subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout


def _rows(store: Store) -> dict[str, bytes]:
    """Return every record in the store, encoded by the current version."""
    assert store.undecodable == 0, f"{store.undecodable} records can't be decoded"
    return {f"{name} {row.key}": encode(row) for name in TABLE_OF.values() for row in getattr(store.view, name).values()}

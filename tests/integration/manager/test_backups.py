"""Tests that a backup of a running cluster contains all acknowledged writes and can be restored."""

from __future__ import annotations

import asyncio
from pathlib import Path

from stackd.api.cluster import UpdateNodeRequest
from stackd.api.rpc.method import Empty
from stackd.engine.state.store import Store
from stackd.engine.state.values import Role
from stackd.engine.state.view import View
from stackd.raft.backup import open_backup, read_embedded_key_file, store_backup
from stackd.raft.directory import open_directory
from stackd.raft.frame import Kind, RaftIdentity
from stackd.raft.member import ClusterMember
from stackd.raft.restore import restore
from stackd.security.keys import Purpose
from tests.support.builders.raft import SEALER
from tests.support.fakes.manager_cluster import ANN, CLUSTER, ManagerCluster, play


def labels(view: View) -> dict[str, str]:
    node = view.nodes.get("first")
    assert node is not None
    return dict(node.labels)


def test_backup_of_a_running_cluster_can_be_restored(tmp_path: Path) -> None:
    path = tmp_path / "cluster.backup"

    async def story(hosts: ManagerCluster) -> None:
        await hosts.bootstrap()
        await hosts.join(Role.MANAGER)
        manager = (await hosts.leader()).manager
        await manager.cluster.update_node(UpdateNodeRequest(name="first", labels={"disk": "ssd"}), ANN)
        before = manager.writer.store.index
        parts = [piece.data async for piece in manager.cluster.backup(Empty(), ANN)]
        await asyncio.to_thread(store_backup, path, parts)
        sealer = hosts.key.sealer(Purpose.BACKUP)
        with open_backup(path, sealer) as backup:
            assert backup.identity.cluster == CLUSTER
            assert backup.position.index >= before
            assert backup.membership.voter_ids == {host.node_id for host in hosts.hosts}
        assert read_embedded_key_file(path) == b"a key file"
        identity = restore(path, tmp_path / "raft", SEALER, sealer, "another")
        assert identity == RaftIdentity(CLUSTER, "another")

    play(story)
    asyncio.run(_assert_restored(tmp_path / "raft"))


async def _assert_restored(path: Path) -> None:
    """Assert that the restored member is the only member and has the backed-up state."""
    directory = open_directory(path, SEALER, RaftIdentity(CLUSTER, "another"))
    member = ClusterMember(directory.disk, SEALER, directory.identity)
    snapshot = await member.start()
    try:
        assert snapshot is not None
        assert labels(Store.restore(snapshot).view) == {"disk": "ssd"}
        assert [one.node for one in await member.members()] == ["another"]
    finally:
        await member.close()


def test_cluster_backup_excludes_writes_made_while_it_streams(tmp_path: Path) -> None:
    async def story(hosts: ManagerCluster) -> None:
        await hosts.bootstrap()
        manager = (await hosts.leader()).manager
        stream = manager.cluster.backup(Empty(), ANN)
        parts = [(await anext(stream)).data]
        await manager.cluster.update_node(UpdateNodeRequest(name="first", labels={"late": "yes"}), ANN)
        parts += [piece.data async for piece in stream]
        store_backup(tmp_path / "b", parts)
        with open_backup(tmp_path / "b", hosts.key.sealer(Purpose.BACKUP)) as backup:
            content = b"".join(backup.chunks())
            assert not [entry for entry in backup.entries() if entry.kind is Kind.ENTRY]
        assert labels(Store.restore(content).view) == {}
        assert labels(manager.writer.view) == {"late": "yes"}

    play(story)

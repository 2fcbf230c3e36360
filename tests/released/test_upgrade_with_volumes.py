"""Volumes and their snapshots last through an upgrade, without a restart of their tasks or a pause of their backups."""

import json

import pytest

from tests.released.life import run
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.node import STACKD

pytestmark = [pytest.mark.long, pytest.mark.timeout(900), pytest.mark.needs("root", "net", "git", "restic")]

DATABASE = {
    "image": "any",
    "command": ["sh", "-c", "while date >> /mnt/rows; do sleep 1; done"],
    "volumes": ["data:/mnt"],
    "stop_grace_period": "0s",
    "deploy": {"update_config": {"monitor": "100ms"}, "placement": {"constraints": ["node.role == worker"]}},
    "x-stackd": {"executor": "process", "backup": {"schedule": "* * * * *", "keep": {"last": 1}}},
}


@pytest.mark.parametrize("order", [(0, 1), (1, 0)], ids=["manager-first", "worker-first"])
def test_upgrade_keeps_volumes_and_snapshots(release, order, tmp_path):
    def next_backup():
        def last():
            return manager.status().backups[0].snapshot

        before = last()
        return cluster.eventually(lambda: last() != before and last(), "a scheduled backup is made", 150)

    def stored():
        return {path.name[:8] for path in (tmp_path / "nas/snapshots").iterdir()}

    with cluster_of(2, started=False) as cluster:
        manager, worker = cluster.nodes
        manager.program = worker.program = release.program
        cluster.start()
        cluster.form(managers=1)
        (tmp_path / "nas.env").write_text("RESTIC_PASSWORD=x")
        (tmp_path / "shop.yaml").write_text(json.dumps({"services": {"db": DATABASE}, "volumes": {"data": {}}}))
        run(manager, "backup", "target", "add", "nas", tmp_path / "nas", "--credentials", tmp_path / "nas.env")
        run(manager, "apply", "-f", tmp_path / "shop.yaml")
        (task,) = manager.running_tasks("shop_db")
        next_backup()
        manual = manager.cli("volume", "backup", "shop_data", "-o", "json").json()["snapshot"]

        for node in (cluster[number] for number in order):
            node.stop()
            node.program = STACKD
            node.start()
            cluster.until_ready(1)
            kept = {manual, next_backup()}
            cluster.eventually(lambda kept=kept: stored() == kept, "the earlier scheduled snapshot has expired")
            assert [(one.id, one.pid) for one in manager.running_tasks("shop_db")] == [(task.id, task.pid)]
            assert [one.what for one in manager.status().problems if one.kind.startswith(("backup", "volume"))] == []

        volumes = worker.data / "process/volumes"
        assert (volumes / "shop_data/stackd-identity").exists()
        run(manager, "volume", "restore", "shop_data", "--snapshot", manual, "--as", "earlier")
        earlier, present = ((volumes / name / "_data/rows").read_text() for name in ("earlier", "shop_data"))
        assert earlier
        assert present.startswith(earlier)

"""A volume backed up under database writes restores intact on any node, and no task stays paused afterwards."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import sqlite3
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from stackd.raft.backup import read_embedded_key_file
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of

pytestmark = pytest.mark.needs("root", "net", "restic")

WRITER = """
import hashlib, sqlite3, time
db = sqlite3.connect("/data/app.db", isolation_level=None)
db.execute("pragma journal_mode=delete")
db.execute("create table if not exists rows (n integer primary key, sum text, filling blob)")
found = db.execute("pragma integrity_check").fetchone()[0]
n = db.execute("select coalesce(max(n), 0) from rows").fetchone()[0]
print(f"found={n} {found}", flush=True)
while True:
    n += 1
    db.execute("insert into rows values (?, ?, randomblob(2000))", (n, hashlib.sha256(str(n).encode()).hexdigest()))
    time.sleep(0.002)
"""

DATABASE = {
    "x-stackd": {"executor": "process"},
    "services": {
        "pg": {
            "image": "any",
            "command": ["python3", "-c", WRITER],
            "volumes": ["data:/data"],
            "stop_grace_period": "1s",
            "deploy": {"update_config": {"monitor": "0s"}, "placement": {"constraints": ["node.role == worker"]}},
        },
        "notes": {
            "image": "any",
            "command": ["sh", "-c", "while date >> /notes/all; do sleep 1; done"],
            "volumes": ["notes:/notes"],
            "stop_grace_period": "0s",
            "deploy": {"placement": {"constraints": ["node.role == manager"]}},
            "x-stackd": {"backup": {"to": "nas", "schedule": "* * * * *", "keep": {"last": 1}, "before": "date > /notes/dump"}},
        },
    },
    "volumes": {"data": {}, "notes": {}},
}


RESTIC = """#!/bin/sh
# A pass at normal priority, which paused tasks wait for, lasts as long as the file "slow" exists.
[ -n "$GOMAXPROCS" ] || while [ -e {place}/slow ]; do sleep 0.1; done
exec {restic} "$@"
"""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with cluster_of(3, started=False) as cluster:
        for node in cluster.nodes:
            restic = node.home / "restic"
            restic.write_text(RESTIC.format(place=node.home, restic=shutil.which("restic")))
            restic.chmod(0o755)
            node.environment["PATH"] = f"{node.home}:{os.environ['PATH']}"
        cluster.start()
        cluster.form(1)
        yield cluster


def volume_node(cluster: Cluster) -> ClusterNode:
    (task,) = cluster.eventually(lambda: cluster[0].running_tasks("db_pg"), "the task is reported as running")
    return cluster.named(task.node)


def rows_found(cluster: Cluster) -> int:
    """Return the highest row number that the writer found when it started on the restored data."""

    def found() -> int:
        return max(map(int, re.findall(r"found=(\d+) ok", cluster[0].cli("service", "logs", "db_pg").out)), default=0)

    return int(cluster.eventually(found, "the writer has started with restored rows"))


def rows_in(node: ClusterNode, volume: str = "db_data") -> int:
    """Return the database's row count, after checking its integrity and that no row is missing."""
    path = node.data / "process/volumes" / volume / "_data/app.db"
    with contextlib.closing(sqlite3.connect(path, timeout=10)) as database:
        assert database.execute("pragma integrity_check").fetchone() == ("ok",)
        number, highest = database.execute("select count(*), max(n) from rows").fetchone()
    assert number == highest
    return int(number)


def wait_for_writes(cluster: Cluster, node: ClusterNode, volume: str = "db_data") -> None:
    before = rows_in(node, volume)
    cluster.eventually(lambda: rows_in(node, volume) > before, "the database is written to")


def last_state(manager: ClusterNode) -> str:
    last = manager.cli("cluster", "info", "-o", "json").json()["cluster"]["cluster"]["last_backup"]
    return str(last["snapshot"]) if last else ""


def test_database_volume_is_backed_up_under_writes_then_restored_and_moved(cluster: Cluster, tmp_path: Path) -> None:
    manager = cluster[0]
    (manager.home / "db.yaml").write_text(json.dumps(DATABASE))
    done = manager.cli("apply", "-f", manager.home / "db.yaml")
    assert done.code == 0, f"{done.err}\n{cluster.report()}"
    assert "which does not exist" in done.err
    home = volume_node(cluster)
    (manager.home / "secrets.env").write_text("RESTIC_PASSWORD='a b'\n")
    add = ("backup", "target", "add", "nas", tmp_path / "nas", "--credentials", manager.home / "secrets.env")
    cluster.eventually(lambda: manager.cli(*add).code == 0, "every node reports that it has restic")
    assert "a b" not in manager.cli("backup", "target", "ls", "-o", "json").out

    assert manager.cli("cluster", "update", "--backup-to", "nas", "--backup-schedule", "* * * * *").code == 0

    # Back up under writes, then kill the agent while a backup has the service paused.
    before = rows_in(home)
    made = manager.cli("volume", "backup", "db_data", "-o", "json")
    assert made.code == 0, f"{made.err}\n{cluster.report()}"
    assert 0 < made.json()["held_seconds"] < 30
    wait_for_writes(cluster, home)
    (home.home / "slow").touch()
    with manager.cli_in_background("volume", "backup", "db_data") as backing_up:
        cluster.eventually((home.data / "agent/paused").exists, "the service is paused")
        home.kill()
        assert backing_up.wait(60) != 0
    (home.home / "slow").unlink()
    home.start()
    wait_for_writes(cluster, home)
    cluster.eventually(lambda: not (home.data / "agent/paused").exists(), "the agent has resumed the service")
    kept = manager.cli("volume", "snapshots", "db_data", "-o", "json").json()["items"]
    assert [one["id"] for one in kept] == [made.json()["snapshot"]], kept
    assert "(last attempt failed)" in next(line for line in manager.cli("volume", "ls").out.splitlines() if "db_data" in line)

    # Restore the snapshot on the same node.
    done = manager.cli("volume", "restore", "db_data", "-o", "json")
    assert done.code == 0, f"{done.err}\n{cluster.report()}"
    old = done.json()["kept"]
    cluster.eventually(lambda: volume_node(cluster) is home, "the task runs again")
    assert before < rows_found(cluster) < rows_in(home, old)
    wait_for_writes(cluster, home)

    # A move fails if the source node was disconnected meanwhile, because the service kept writing there.
    (other,) = [node for node in cluster.nodes[1:] if node is not home]
    (other.home / "slow").touch()
    with manager.cli_in_background("volume", "move", "db_data", "--to", other.name) as moving:
        cluster.eventually(
            lambda: list(other.data.glob("process/volumes/db_data.before-*")), "the volume is restored on the target node"
        )
        home.kill()
        home.start()
        wait_for_writes(cluster, home)
        (other.home / "slow").unlink()
        assert moving.wait(60) != 0
    assert volume_node(cluster) is home

    # Move the volume to the other node, with everything written until the task stopped.
    done = manager.cli("volume", "move", "db_data", "--to", other.name)
    assert done.code == 0, f"{done.err}\n{cluster.report()}"
    assert volume_node(cluster) is other
    assert rows_in(other) >= rows_in(home)
    wait_for_writes(cluster, other)
    home, other = other, home

    # Lose the node, and restore the volume on the other one.
    home.clear()
    cluster.eventually(lambda: manager.nodes()[home.name].state == "down", "the node is down")
    done = manager.cli("volume", "restore", "db_data", "--to", other.name)
    assert done.code == 0, f"{done.err}\n{cluster.report()}"
    cluster.eventually(lambda: volume_node(cluster) is other, "the task runs on the other node")
    wait_for_writes(cluster, other)
    assert "ok" in manager.cli("service", "logs", "db_pg").out
    assert manager.cli("volume", "restore", "db_data", "--as", "look").code == 0
    assert rows_in(other, "look") >= before
    assert manager.cli("volume", "rm", "look").code == 0

    # Scheduled backups that the service configures run automatically.
    def last_notes() -> list[dict[str, str]]:
        found = manager.cli("status", "-o", "json").json()["backups"]
        return [one for one in found if one["volume"] == "db_notes" and one["at"]]

    def made_of_notes() -> list[str]:
        """Return the node of each `db_notes` snapshot. The retention policy keeps only the latest."""
        found = manager.cli("volume", "snapshots", "db_notes", "-o", "json")
        assert found.code == 0, found.err
        return [one["node"] for one in found.json()["items"]]

    cluster.eventually(last_notes, "the scheduled backup has run", 90)
    cluster.eventually(lambda: made_of_notes() == [manager.name], "only the latest snapshot is kept")
    cluster.eventually(lambda: last_state(manager), "the state of the cluster is backed up, too", 90)
    words = (
        "restic",
        "-r",
        str(tmp_path / "nas"),
        "restore",
        "--no-lock",  # every minute, the scheduled backups lock the repository to forget old snapshots
        "latest",
        "--host",
        "@cluster",
        "--target",
        str(tmp_path / "back"),
    )
    subprocess.run(words, env={**os.environ, "RESTIC_PASSWORD": "a b"}, check=True, capture_output=True)
    assert read_embedded_key_file(tmp_path / "back/cluster/state.backup")

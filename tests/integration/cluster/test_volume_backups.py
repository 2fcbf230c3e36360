"""What was backed up while a database was written to comes back whole, on the same node and on another one, and nobody who was
held for it stays held."""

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

from stackd.raft.backup import key_file_in
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of

pytestmark = [pytest.mark.needs("root", "net", "restic"), pytest.mark.timeout(240)]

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
# Where somebody waits for it (else it is to go gently) it takes as long as there is the file "slow".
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


def home_of(cluster: Cluster) -> ClusterNode:
    (task,) = cluster.eventually(lambda: cluster[0].running_tasks("db_pg"), "its node has said that it runs")
    return cluster.named(task.node)


def rows_found(cluster: Cluster) -> int:
    """The highest number that the writer found when it was started on what came back."""

    def found() -> int:
        return max(map(int, re.findall(r"found=(\d+) ok", cluster[0].cli("service", "logs", "db_pg").out)), default=0)

    return int(cluster.eventually(found, "it has started with rows"))


def rows_in(node: ClusterNode, volume: str = "db_data") -> int:
    """The highest number in the database; all before it are there."""
    path = node.data / "process/volumes" / volume / "_data/app.db"
    with contextlib.closing(sqlite3.connect(path, timeout=10)) as database:
        assert database.execute("pragma integrity_check").fetchone() == ("ok",)
        number, highest = database.execute("select count(*), max(n) from rows").fetchone()
    assert number == highest
    return int(number)


def writes(cluster: Cluster, node: ClusterNode, volume: str = "db_data") -> None:
    before = rows_in(node, volume)
    cluster.eventually(lambda: rows_in(node, volume) > before, "the database is written to")


def last_state(manager: ClusterNode) -> str:
    last = manager.cli("cluster", "info", "-o", "json").json()["cluster"]["cluster"]["last_backup"]
    return str(last["snapshot"]) if last else ""


def test_a_database_is_backed_up_while_it_works_and_comes_back(cluster: Cluster, tmp_path: Path) -> None:
    manager = cluster[0]
    (manager.home / "db.yaml").write_text(json.dumps(DATABASE))
    done = manager.cli("apply", "-f", manager.home / "db.yaml")
    assert done.code == 0, f"{done.err}\n{cluster.report()}"
    assert "there is no such target" in done.err
    home = home_of(cluster)
    (manager.home / "secrets.env").write_text("RESTIC_PASSWORD='a b'\n")
    add = ("backup", "target", "add", "nas", tmp_path / "nas", "--credentials", manager.home / "secrets.env")
    cluster.eventually(lambda: manager.cli(*add).code == 0, "every node has said that it has restic")
    assert "a b" not in manager.cli("backup", "target", "ls", "-o", "json").out

    assert manager.cli("cluster", "update", "--backup-to", "nas", "--backup-schedule", "* * * * *").code == 0

    # While it is written to; the agent is killed while it holds the service.
    before = rows_in(home)
    made = manager.cli("volume", "backup", "db_data", "-o", "json")
    assert made.code == 0, f"{made.err}\n{cluster.report()}"
    assert 0 < made.json()["held_seconds"] < 30
    writes(cluster, home)
    (home.home / "slow").touch()
    with manager.cli_in_background("volume", "backup", "db_data") as backing_up:
        cluster.eventually((home.data / "agent/paused").exists, "the service is held")
        home.kill()
        assert backing_up.wait(60) != 0
    (home.home / "slow").unlink()
    home.start()
    writes(cluster, home)
    assert not (home.data / "agent/paused").exists()
    (kept,) = manager.cli("volume", "snapshots", "db_data", "-o", "json").json()["items"]
    assert kept["id"] == made.json()["snapshot"]
    assert "(failed since)" in next(line for line in manager.cli("volume", "ls").out.splitlines() if "db_data" in line)

    # Back to it, on its node.
    done = manager.cli("volume", "restore", "db_data", "-o", "json")
    assert done.code == 0, f"{done.err}\n{cluster.report()}"
    old = done.json()["kept"]
    cluster.eventually(lambda: home_of(cluster) is home, "it runs again")
    assert before < rows_found(cluster) < rows_in(home, old)
    writes(cluster, home)

    # Not to the other node if its own was out of touch meanwhile: it went on there.
    (other,) = [node for node in cluster.nodes[1:] if node is not home]
    (other.home / "slow").touch()
    with manager.cli_in_background("volume", "move", "db_data", "--to", other.name) as moving:
        cluster.eventually(lambda: list(other.data.glob("process/volumes/db_data.before-*")), "it is laid out there")
        home.kill()
        home.start()
        writes(cluster, home)
        (other.home / "slow").unlink()
        assert moving.wait(60) != 0
    assert home_of(cluster) is home

    # To the other node, with all that was written until it stopped.
    done = manager.cli("volume", "move", "db_data", "--to", other.name)
    assert done.code == 0, f"{done.err}\n{cluster.report()}"
    assert home_of(cluster) is other
    assert rows_in(other) >= rows_in(home)
    writes(cluster, other)
    home, other = other, home

    # The node is lost.
    home.clear()
    cluster.eventually(lambda: manager.nodes()[home.name].state == "down", "the node is down")
    done = manager.cli("volume", "restore", "db_data", "--to", other.name)
    assert done.code == 0, f"{done.err}\n{cluster.report()}"
    cluster.eventually(lambda: home_of(cluster) is other, "it runs on the other node")
    writes(cluster, other)
    assert "ok" in manager.cli("service", "logs", "db_pg").out
    assert manager.cli("volume", "restore", "db_data", "--as", "look").code == 0
    assert rows_in(other, "look") >= before
    assert manager.cli("volume", "rm", "look").code == 0

    # What its own service has asked for, without anybody's doing.
    def last_notes() -> list[dict[str, str]]:
        found = manager.cli("status", "-o", "json").json()["backups"]
        return [one for one in found if one["volume"] == "db_notes" and one["at"]]

    def made_of_notes() -> list[str]:
        """Where its snapshots were made: of each new one and the one before, only the new one stays."""
        found = manager.cli("volume", "snapshots", "db_notes", "-o", "json")
        assert found.code == 0, found.err
        return [one["node"] for one in found.json()["items"]]

    cluster.eventually(last_notes, "the schedule is kept", 90)
    cluster.eventually(lambda: made_of_notes() == [manager.name], "the last one stays")
    cluster.eventually(lambda: last_state(manager), "the state of the cluster is backed up, too", 90)
    words = (
        "restic",
        "-r",
        str(tmp_path / "nas"),
        "restore",
        "latest",
        "--host",
        "@cluster",
        "--target",
        str(tmp_path / "back"),
    )
    subprocess.run(words, env={**os.environ, "RESTIC_PASSWORD": "a b"}, check=True, capture_output=True)
    assert key_file_in(tmp_path / "back/cluster/state.backup")

"""Backup, restore, move and node loss for a containerized PostgreSQL server under constant writes.

PostgreSQL's own checks verify the data. The second worker runs the server with the process executor.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.images.rootfs import postgres_archive
from tests.support.needs import POSTGRES

pytestmark = pytest.mark.needs("root", "net", "docker", "restic", "postgres")

IMAGE = "postgres:test"
CLIENT = "-h /data/pg -U app"

SERVER = f"""
if [ ! -e /data/pg/PG_VERSION ]; then
  initdb --pgdata /data/pg --username app --encoding UTF8 --locale C --data-checksums --no-sync
fi
rm -f /data/pg/postmaster.pid /data/pg/.s.PGSQL.5432.lock  # in another container the same number is another process
postgres -D /data/pg -k /data/pg -c listen_addresses= -c shared_buffers=16MB &
server=$!
trap 'kill -INT $server' TERM
until psql {CLIENT} -c 'select' postgres; do sleep 0.1; done
createdb {CLIENT} app && psql {CLIENT} -c 'create table rows (n int primary key, sum text)' app
printf '%s\\n' "$WRITE" '\\watch 0.01' | psql {CLIENT} -qAtX app &
while kill -0 $server; do wait $server; done
"""
WRITE = """
insert into rows select n, md5(n::text) from (select coalesce(max(n), 0) + 1 as n from rows) as following
returning 'wrote ' || n;
"""

STACK = {
    "x-stackd": {"executor": "auto"},
    "services": {
        "pg": {
            "image": IMAGE,
            "command": ["sh", "-c", SERVER.replace("$", "$$")],
            "environment": {"PATH": f"{POSTGRES}:/usr/bin:/bin", "WRITE": WRITE},
            "volumes": ["data:/data"],
            "user": "65534:65534",
            "deploy": {"update_config": {"monitor": "100ms"}, "placement": {"constraints": ["node.role == worker"]}},
        }
    },
    "volumes": {"data": {}},
}


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Start a manager, a worker with the Docker executor, and a worker with the process executor."""
    with private_dockerd(hostname="node2") as engine:
        engine.import_image(IMAGE, postgres_archive())
        with cluster_of(3, engines=(None, engine)) as cluster:
            cluster.form(1)
            yield cluster


def run_cli(cluster: Cluster, *arguments: str | Path) -> str:
    done = cluster[0].cli(*arguments)
    assert done.code == 0, f"{arguments}: {done.err}\n{cluster.report()}"
    return done.out


def volume_node(cluster: Cluster) -> ClusterNode:
    (task,) = cluster.eventually(lambda: cluster[0].running_tasks("db_pg"), "the task is reported as running")
    return cluster.named(task.node)


def run_query(cluster: Cluster, query: str, database: str = "app") -> str:
    """Run an SQL query, retrying until the server responds, and return its output."""
    words = ("exec", "db_pg", "psql", *CLIENT.split(), "-qAtX", "-c", query, database)

    done = cluster[0].cli(*words)

    def answers() -> bool:
        nonlocal done
        done = cluster[0].cli(*words)
        return done.code == 0

    try:
        cluster.eventually(answers, "the server answers", 30)
    except AssertionError:
        raise AssertionError(f"{done}\n{cluster[0].cli('service', 'logs', '--tail', '40', 'db_pg')}") from None
    return done.out.strip()


def rows(cluster: Cluster, database: str = "app") -> int:
    """Return the row count, after checking that the rows have no gaps and have correct checksums."""
    answer = run_query(
        cluster, "select count(*), coalesce(max(n), 0), count(*) filter (where sum = md5(n::text)) from rows", database
    )
    number, highest, right = map(int, answer.split("|"))
    assert number == highest == right
    return number


def check(cluster: Cluster) -> int:
    """Verify tables and indexes with `pg_amcheck`, check that writes continue, and return the row count."""
    number = rows(cluster)
    run_cli(cluster, "exec", "db_pg", "pg_amcheck", *CLIENT.split(), "--install-missing", "--heapallindexed", "app")
    cluster.eventually(lambda: rows(cluster) > number, "new rows are written")
    return number


def acknowledged(cluster: Cluster, task: str) -> list[int]:
    """Return the row numbers whose commit was acknowledged to the writer in one task.

    Each writer continues after the last row that it finds. Rows written before a restore may be gone, which is correct.
    """
    return [int(number) for number in re.findall(r"wrote (\d+)", run_cli(cluster, "service", "logs", task))]


@pytest.mark.long
def test_postgres_data_survives_backup_restore_volume_move_and_node_loss(cluster: Cluster, tmp_path: Path) -> None:
    manager, container, process = cluster.nodes
    assert container.engine is not None
    run_cli(cluster, "node", "update", "--availability", "pause", process.name)
    (manager.home / "db.yaml").write_text(json.dumps(STACK))
    done = manager.cli("apply", "-f", manager.home / "db.yaml", "--timeout", "20s")
    assert done.code == 0, f"{done.err}\n{manager.cli('service', 'logs', 'db_pg').out}"
    run_cli(cluster, "node", "update", "--availability", "active", process.name)
    (manager.home / "nas.env").write_text("RESTIC_PASSWORD=x\n")
    add = ("backup", "target", "add", "nas", tmp_path / "nas", "--credentials", manager.home / "nas.env")
    cluster.eventually(lambda: manager.cli(*add).code == 0, "every node reports that it has restic")
    assert volume_node(cluster) is container

    # A backup with pg_dump doesn't pause the service, and is consistent.
    before = check(cluster)
    dump = f"pg_dump {CLIENT} -Fc -f /data/app.dump app"
    made = json.loads(run_cli(cluster, "volume", "backup", "db_data", "--before", dump, "-o", "json"))
    assert made["held_seconds"] == 0
    run_cli(cluster, "volume", "restore", "db_data", "--as", "look")
    (found,) = container.engine.directory.glob("data/volumes/look/_data/app.dump")
    run_cli(cluster, "exec", "db_pg", "createdb", *CLIENT.split(), "copy")
    (running,) = container.engine.docker("ps", "--quiet").split()
    load = ("exec", "-i", running, "pg_restore", *CLIENT.split(), "-d", "copy")
    container.engine.docker(*load, data=found.read_bytes())
    assert before <= rows(cluster, "copy") <= rows(cluster)

    # Back up the server's data files while it is paused.
    before = rows(cluster)
    made = json.loads(run_cli(cluster, "volume", "backup", "db_data", "-o", "json"))
    assert 0 < made["held_seconds"] < 30
    run_cli(cluster, "volume", "restore", "db_data")
    assert check(cluster) >= before

    # Move the volume to the other node without losing an acknowledged row.
    (left,) = manager.running_tasks("db_pg")
    run_cli(cluster, "volume", "move", "db_data", "--to", process.name)
    assert volume_node(cluster) is process
    check(cluster)
    (moved,) = manager.running_tasks("db_pg")
    since = cluster.eventually(lambda: acknowledged(cluster, moved.id), "the new writer has logged a row")
    assert min(since) > max(acknowledged(cluster, left.id))

    # Lose that node, and restore the volume on the first worker.
    before = rows(cluster)
    run_cli(cluster, "volume", "backup", "db_data")
    process.clear()
    cluster.eventually(lambda: manager.nodes()[process.name].state == "down", "the node is down")
    run_cli(cluster, "volume", "restore", "db_data", "--to", container.name)
    cluster.eventually(lambda: volume_node(cluster) is container, "the task runs on the other node")
    assert check(cluster) >= before

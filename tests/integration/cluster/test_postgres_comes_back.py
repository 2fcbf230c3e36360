"""A PostgreSQL server in a container, which is written to all the time, is backed up, restored, moved and outlives its node.
Whether it is whole, it says itself. The other node runs it as a process."""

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

pytestmark = [pytest.mark.needs("root", "net", "docker", "restic", "postgres"), pytest.mark.timeout(240)]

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
    """A manager, a worker with an engine, and one without."""
    with private_dockerd(hostname="node2") as engine:
        engine.import_image(IMAGE, postgres_archive())
        with cluster_of(3, engines=(None, engine)) as cluster:
            cluster.form(1)
            yield cluster


def typed(cluster: Cluster, *arguments: str | Path) -> str:
    done = cluster[0].cli(*arguments)
    assert done.code == 0, f"{arguments}: {done.err}\n{cluster.report()}"
    return done.out


def home_of(cluster: Cluster) -> ClusterNode:
    (task,) = cluster.eventually(lambda: cluster[0].running_tasks("db_pg"), "its node has said that it runs")
    return cluster.named(task.node)


def asked(cluster: Cluster, query: str, database: str = "app") -> str:
    """What the server answers, as soon as it does."""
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
    """How many there are: all that were ever written, one after the other, with the right sums."""
    answer = asked(
        cluster, "select count(*), coalesce(max(n), 0), count(*) filter (where sum = md5(n::text)) from rows", database
    )
    number, highest, right = map(int, answer.split("|"))
    assert number == highest == right
    return number


def check(cluster: Cluster) -> int:
    """Have the server compare its tables and indexes, page by page; returns the number of rows. It still works."""
    number = rows(cluster)
    typed(cluster, "exec", "db_pg", "pg_amcheck", *CLIENT.split(), "--install-missing", "--heapallindexed", "app")
    cluster.eventually(lambda: rows(cluster) > number, "it is written to")
    return number


def acknowledged(cluster: Cluster, task: str) -> list[int]:
    """The rows of which the writer in one task has heard that they are written. Each writer goes on after the last row that it
    finds. Tasks from before a restore have written rows that are gone, and rightly so."""
    return [int(number) for number in re.findall(r"wrote (\d+)", typed(cluster, "service", "logs", task))]


def test_a_server_in_a_container_is_backed_up_restored_moved_and_outlives_its_node(cluster: Cluster, tmp_path: Path) -> None:
    manager, container, process = cluster.nodes
    assert container.engine is not None
    typed(cluster, "node", "update", "--availability", "pause", process.name)
    (manager.home / "db.yaml").write_text(json.dumps(STACK))
    done = manager.cli("apply", "-f", manager.home / "db.yaml", "--timeout", "20s")
    assert done.code == 0, f"{done.err}\n{manager.cli('service', 'logs', 'db_pg').out}"
    typed(cluster, "node", "update", "--availability", "active", process.name)
    (manager.home / "nas.env").write_text("RESTIC_PASSWORD=x\n")
    add = ("backup", "target", "add", "nas", tmp_path / "nas", "--credentials", manager.home / "nas.env")
    cluster.eventually(lambda: manager.cli(*add).code == 0, "every node has said that it has restic")
    assert home_of(cluster) is container

    # A dump holds up nobody, and is whole.
    before = check(cluster)
    dump = f"pg_dump {CLIENT} -Fc -f /data/app.dump app"
    made = json.loads(typed(cluster, "volume", "backup", "db_data", "--before", dump, "-o", "json"))
    assert made["held_seconds"] == 0
    typed(cluster, "volume", "restore", "db_data", "--as", "look")
    (found,) = container.engine.directory.glob("data/volumes/look/_data/app.dump")
    typed(cluster, "exec", "db_pg", "createdb", *CLIENT.split(), "copy")
    (running,) = container.engine.docker("ps", "--quiet").split()
    load = ("exec", "-i", running, "pg_restore", *CLIENT.split(), "-d", "copy")
    container.engine.docker(*load, data=found.read_bytes())
    assert before <= rows(cluster, "copy") <= rows(cluster)

    # The server's own files, while it is paused.
    before = rows(cluster)
    made = json.loads(typed(cluster, "volume", "backup", "db_data", "-o", "json"))
    assert 0 < made["held_seconds"] < 30
    typed(cluster, "volume", "restore", "db_data")
    assert check(cluster) >= before

    # To the other node, with every row that anybody knows of.
    (left,) = manager.running_tasks("db_pg")
    typed(cluster, "volume", "move", "db_data", "--to", process.name)
    assert home_of(cluster) is process
    check(cluster)
    (moved,) = manager.running_tasks("db_pg")
    since = cluster.eventually(lambda: acknowledged(cluster, moved.id), "the new writer has said something")
    assert min(since) > max(acknowledged(cluster, left.id))

    # That node is lost.
    before = rows(cluster)
    typed(cluster, "volume", "backup", "db_data")
    process.clear()
    cluster.eventually(lambda: manager.nodes()[process.name].state == "down", "the node is down")
    typed(cluster, "volume", "restore", "db_data", "--to", container.name)
    cluster.eventually(lambda: home_of(cluster) is container, "it runs on the other node")
    assert check(cluster) >= before

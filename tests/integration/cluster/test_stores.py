"""Real databases in plain Compose files keep their rows through a crash, a release, and a backup with its restore."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any, NamedTuple

import pytest

from tests.support.hosts.cluster import ClusterNode, cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images import applications

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.needs("root", "net", "docker", "restic", "postgres", "applications", "stores"),
]

SECONDS = 240
PSQL = "psql -h 127.0.0.1 -U postgres -qAt -c"
MARIADB = "mariadb -N -e"
SQLITE = "sqlite3 /app/data/shop.db"
RABBITMQ = "wget -qO- --header Content-Type:application/json http://guest:guest@127.0.0.1:15672/api/definitions"
QUEUE = '{"queues": [{"name": "ROW", "vhost": "/", "durable": true, "auto_delete": false, "arguments": {}}]}'


class Store(NamedTuple):
    """`write` and `read` are shell commands, with ROW for a row's text. `volumes` are mounted from the start, and `added`
    by the release, which stackd would otherwise hold.
    """

    image: str
    archive: Callable[[str], bytes]
    write: str
    read: str
    volumes: tuple[str, ...] = ()
    added: tuple[str, ...] = ()
    keys: dict[str, Any] | None = None


def in_sql(client: str, table: str) -> tuple[str, str]:
    write = f"{client} \"create table if not exists {table} (item text); insert into {table} values ('ROW')\""
    return write, f"{client} 'select item from {table}'"


STORES = {
    # The image's page shows this path for version 18. In earlier ones, the image's own volume below it has the database.
    "postgres": Store(
        "postgres:15",
        applications.postgres_image,
        *in_sql(PSQL, "orders"),
        volumes=("data:/var/lib/postgresql",),
        keys={"environment": {"POSTGRES_PASSWORD": "sesame"}},
    ),
    "mariadb": Store("mariadb:10.11", applications.mariadb_image, *in_sql(MARIADB, "mysql.orders")),
    "redis": Store(
        "redis:8",
        partial(applications.redis_image, has_volume=False),
        "redis-cli -e rpush orders ROW && redis-cli -e save",
        "redis-cli -e lrange orders 0 -1",
        added=("data:/data",),
        keys={"command": ["--save", "60 1"]},
    ),
    "rabbitmq": Store(
        "rabbitmq:3",
        applications.rabbitmq_image,
        f"{RABBITMQ} --post-data '{QUEUE}' && sleep 3",  # it confirms a queue before that is on the disk
        RABBITMQ,
        volumes=("data:/var/lib/rabbitmq",),
    ),
    "sqlite": Store("sqlite:3", applications.sqlite_image, *in_sql(SQLITE, "orders"), added=("data:/app/data",)),
}
ROWS = ("tea", "milk", "bread", "jam")


class Shop:
    """The stack `shop` with one store."""

    def __init__(self, node: ClusterNode, store: Store) -> None:
        self.node = node
        self._store = store

    def run(self, *arguments: Any, code: int = 0) -> str:
        done = self.node.cli(*arguments, seconds=SECONDS)
        assert done.code == code, f"{arguments}: {done.out}{done.err}"
        return done.out + done.err

    def apply(self, version: str, volumes: tuple[str, ...], code: int = 0) -> str:
        service = {"image": self._store.image, "restart": "always", "volumes": volumes, "labels": {"version": version}}
        stack = {
            "name": "shop",
            "x-stackd": {"executor": "container"},
            "services": {"db": {**service, **(self._store.keys or {})}},
            "volumes": {"data": {}} if volumes else {},
        }
        file = self.node.home / "compose.yaml"
        file.write_text(json.dumps(stack))
        return self.run("apply", "-f", file, code=code)

    def write(self, row: str) -> None:
        self._shell(self._store.write.replace("ROW", f"order-{row}"))

    def rows(self) -> list[str]:
        found = self._shell(self._store.read)
        return [row for row in ROWS if f"order-{row}" in found]

    def crash(self) -> None:
        (task,) = self.node.running_tasks("shop_db")
        os.kill(task.pid, signal.SIGKILL)
        self.node.eventually(lambda: [new for new in self.node.running_tasks("shop_db") if new.id != task.id], "it runs again")

    def _shell(self, script: str) -> str:
        """Run a command until the server is there to answer it."""
        results = []

        def answers() -> bool:
            results.append(self.node.cli("exec", "shop_db", "sh", "-c", script))
            return results[-1].code == 0

        try:
            self.node.eventually(answers, "the server answers", SECONDS)
        except AssertionError:
            raise AssertionError(f"{results[-1]}\n{self.run('logs', '--tail', '40', 'shop_db')}") from None
        return results[-1].out


@pytest.fixture(params=["docker", "process"])
def node(request) -> Iterator[ClusterNode]:
    with network_of_hosts(1) as network, ExitStack() as started:
        engines = []
        if request.param == "docker":
            engines.append(started.enter_context(private_dockerd(namespace=network.hosts[0].namespace, firewall=True)))
        cluster = started.enter_context(cluster_of(1, engines=engines, network=network))
        cluster.form(1)
        yield cluster[0]


@pytest.mark.parametrize("name", STORES)
def test_store_survives_a_crash_a_release_and_a_restore(node, name, tmp_path):
    store = STORES[name]
    node.load_image(store.archive(store.image))
    shop = Shop(node, store)
    shop.apply("1", store.volumes)
    shop.write("tea")

    shop.crash()
    assert shop.rows() == ["tea"]
    shop.write("milk")

    if store.added:
        assert "volume.files_dropped" in shop.apply("2", store.volumes, code=3)
    shop.apply("2", store.volumes + store.added)
    assert shop.rows() == ["tea", "milk"]
    shop.write("bread")

    credentials = tmp_path / "nas.env"
    credentials.write_text("RESTIC_PASSWORD=x\n")
    add = ("backup", "target", "add", "nas", tmp_path / "nas", "--credentials", credentials)
    node.eventually(lambda: node.cli(*add).code == 0, "the node reports that it has restic")
    volumes = shop.run("volume", "ls", "-o", "name").split()
    for volume in volumes:
        shop.run("volume", "backup", volume)
    shop.write("jam")
    for volume in volumes:
        shop.run("volume", "restore", volume)
    assert shop.rows() == ["tea", "milk", "bread"]

"""Real PostgreSQL and Redis keep their data when a commit would hide it, and the steps of each message work."""

import json
import os
import re
import subprocess
from contextlib import ExitStack

import pytest

from tests.support.builders.sources import Repository
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images.applications import postgres_image, redis_image
from tests.support.images.archives import entry, layer
from tests.support.servers.registry import PublicRegistry

pytestmark = [pytest.mark.needs("root", "docker", "net", "git", "postgres", "applications"), pytest.mark.long]

DATA = "/var/lib/postgresql/data"
POSTGRES = {
    "image": "postgres:15",
    "environment": {"POSTGRES_PASSWORD": "shop"},
    "healthcheck": {"test": "pg_isready -h 127.0.0.1", "interval": "1s", "start_period": "2m"},
}
REDIS = {
    "image": "redis:7",
    "command": "--appendonly yes",
    "healthcheck": {"test": "redis-cli ping", "interval": "1s", "start_period": "2m"},
}


@pytest.fixture(scope="module")
def node():
    with (
        network_of_hosts(1) as network,
        private_dockerd(namespace=network.hosts[0].namespace) as engine,
        cluster_of(1, engines=[engine], network=network) as cluster,
    ):
        cluster.form(1)
        cluster[0].load_image(postgres_image())
        cluster[0].load_image(redis_image())
        assert cluster[0].cli("cluster", "update", "--allow-add", cluster[0].home).code == 0
        yield cluster[0]


class Database:
    """A source with one stack of the same name, whose service `db` gets other mounts with each commit."""

    def __init__(self, node, name, service, *mounts):
        self._node = node
        self._name = name
        self._service = service | {"deploy": {"update_config": {"monitor": "1s"}}}
        self._repository = Repository(node.home / name)
        self._commit(mounts)
        self.follow(f"stackd source add {name} --git {self._repository.path} --detach")
        self.follow(f"stackd sync {name} --wait")

    def _commit(self, mounts, volume=None, **keys):
        services = {"db": self._service | {"volumes": mounts} | keys}
        stack = {"name": self._name, "services": services, "volumes": {"data": volume or {}}}
        self._repository.commit({"compose.yaml": json.dumps(stack), ".stackd.yaml": "dialect: compose"}, "change")

    def deploy(self, *mounts, **keys):
        self._commit(mounts, **keys)
        self.follow(f"stackd sync {self._name} --wait")

    def refuse(self, *mounts, because="the commit is waiting", **keys):
        """Push a commit that must wait without touching the task, and return the message."""
        task = self._task()
        self._commit(mounts, **keys)
        result = self._node.cli("sync", self._name, "--wait")
        assert result.code != 0
        assert because in result.err
        assert self._task() == task
        return " ".join(result.err.split())

    def follow(self, *lines):
        docker = {"DOCKER_HOST": self._node.engine.url} if self._node.engine else {}
        for line in lines:
            if line.startswith("stackd "):
                result = self._node.cli(*line.split()[1:], seconds=180)
                assert result.code == 0, result
            else:
                subprocess.run(["sh", "-c", line], check=True, env=os.environ | docker)

    def _task(self):
        [task] = self._node.eventually(lambda: self._node.running_tasks(f"{self._name}_db"), "the database runs")
        return task.id

    def sql(self, statement):
        return self._run("psql", "-U", "postgres", "-Atc", statement)

    def redis(self, line):
        return self._run("redis-cli", *line.split())

    def _run(self, *command):
        result = self._node.cli("exec", self._task(), *command)
        assert result.code == 0, result
        return result.out.strip()


def quoted_in(message):
    return re.findall(r"`([^`]+)`", message.partition("to keep the data")[2])


def test_postgresql_keeps_its_rows_through_a_moved_mount_and_a_move_to_a_folder(node):
    database = Database(node, "shop", POSTGRES, f"data:{DATA}")
    database.sql("create table orders as select 7")
    assert f"mount volume shop_data at {DATA}" in database.refuse("data:/var/lib/postgresql")
    node.stop()
    node.start()
    assert "from its image's VOLUME" in database.refuse("data:/var/lib/postgresql", labels={"next": "commit"})
    database.deploy("data:/var/lib/postgresql", f"data:{DATA}")
    assert database.sql("table orders") == "7"
    database.deploy(f"data:{DATA}")

    folder = node.home / "pg"
    *steps, _abandon = quoted_in(database.refuse(f"{folder}:{DATA}"))
    database.follow(*steps)
    assert (folder / "postmaster.pid").exists()
    assert database.sql("table orders") == "7"

    database.deploy(f"{folder}:/pg", environment={"PGDATA": "/pg"})
    assert database.sql("table orders") == "7"


def test_redis_keeps_its_keys_in_each_kind_of_storage(node):
    database = Database(node, "queue", REDIS)
    database.redis("set job 7")
    name = quoted_in(database.refuse("data:/data"))[0].removeprefix("name: ")
    database.deploy("data:/data", volume={"name": name})
    assert database.redis("get job") == "7"

    for mount in (f"{node.home}/redis:/data", "data:/data"):
        *steps, _abandon = quoted_in(database.refuse(mount))
        database.follow(*steps)
        assert database.redis("get job") == "7"

    database.deploy("data:/store", command="--appendonly yes --dir /store")
    assert database.redis("get job") == "7"


def test_redis_starts_empty_only_when_told_to(node):
    database = Database(node, "sessions", REDIS, "data:/data")
    database.redis("set user 7")
    [abandon] = quoted_in(database.refuse())
    database.follow(f"{abandon} --wait")
    assert database.redis("get user") == ""
    database.deploy("data:/data")
    assert database.redis("get user") == "7"


def test_another_volume_is_found_in_an_image_that_the_node_lacks(node):
    database = Database(node, "jobs", REDIS, "data:/data")
    registry = PublicRegistry()
    registry.tag("1", registry.blobs.put_image([layer(entry("tool", b"tool"))], {"Volumes": {"/data/appendonlydir": {}}}))
    with ExitStack() as exits:
        address = node.host_of.call(lambda: exits.enter_context(registry.serving()))
        assert "VOLUME at /data/appendonlydir" in database.refuse("data:/data", image=f"{address}/shop/web:1")


def test_the_process_executor_gives_the_same_answers():
    with cluster_of(1) as cluster:
        cluster.form(1)
        node = cluster[0]
        node.load_image(redis_image())
        database = Database(node, "queue", REDIS | {"x-stackd": {"executor": "container"}}, "data:/data")
        database.redis("set job 7")
        assert "from its image's VOLUME" in database.refuse()
        database.refuse(f"{node.home}/redis:/data", because=f"queue_db bind-mounts {node.home}/redis")
        database.follow(f"stackd cluster update --allow-add {node.home}")
        *steps, _abandon = quoted_in(database.refuse(f"{node.home}/redis:/data"))
        database.follow(*steps)
        assert database.redis("get job") == "7"

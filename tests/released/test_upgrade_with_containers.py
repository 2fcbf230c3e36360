"""A database that the previous release has found in a container, and has copied after a crash, lasts through the upgrade."""

import os
import signal
from contextlib import nullcontext

import pytest

from tests.released.life import run
from tests.support.builders.spec import as_yaml
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import STACKD, running_node
from tests.support.images.applications import gunicorn_image

pytestmark = [pytest.mark.long, pytest.mark.timeout(600), pytest.mark.needs("root", "net", "git", "applications")]

REFUSED = 3
DATABASES = {"shop_web": "/app/shop.db", "shop_db": "/data/shop.db"}

QUERY = """
import os, sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None)
database.executescript("pragma journal_mode=wal; create table if not exists orders (item)")
print(*(item for item, in database.execute(sys.argv[2])), flush=True)
os._exit(0)  # the rows stay in the write-ahead log
"""


class Shop:
    """`web` has its database in its container, and `db` in a named volume."""

    def __init__(self, node):
        self.node = node

    def apply(self, greeting="hello"):
        common = {"image": "app:1", "restart": "always", "deploy": {"update_config": {"monitor": "1s"}}}
        common["x-stackd"] = {"executor": "container"}
        services = {"web": common | {"environment": {"GREETING": greeting}}, "db": common | {"volumes": ["data:/data"]}}
        file = self.node.home / "shop.yaml"
        file.write_bytes(as_yaml({"name": "shop", "services": services, "volumes": {"data": {}}}))
        return self.node.cli("apply", "--yes", file)

    def query(self, service, statement):
        return run(self.node, "exec", service, "python3", "-c", QUERY, DATABASES[service], statement).split()

    def order(self, item):
        for service in DATABASES:
            self.query(service, f"insert into orders values ('{item}')")

    def orders(self):
        return [self.query(service, "select item from orders") for service in DATABASES]

    def running(self):
        return {task.id: task.pid for service in DATABASES for task in self.node.tasks(service) if task.state == "running"}

    def wait_for_successors(self, tasks):
        self.node.eventually(lambda: len(self.running().keys() - tasks.keys()) == len(DATABASES), "both run again", 120)
        self.node.converged(*DATABASES)

    def crash(self):
        tasks = self.running()
        kill(tasks)
        self.wait_for_successors(tasks)


def kill(tasks):
    for pid in tasks.values():
        os.kill(pid, signal.SIGKILL)


@pytest.fixture(params=[pytest.param("docker", marks=pytest.mark.needs("docker")), "process"])
def shop(request, release):
    """Yield the shop on the previous release, with an order from before a crash and one from after it."""
    with (
        private_dockerd() if request.param == "docker" else nullcontext() as engine,
        running_node(request.param, engine, started=False) as node,
    ):
        node.program = release.program
        node.start()
        node.load_image(gunicorn_image())
        shop = Shop(node)
        assert shop.apply().code == 0
        shop.order("tea")
        shop.crash()
        shop.order("milk")
        assert shop.orders() == [["tea", "milk"]] * 2
        assert "copied the previous task's data" in (node.home / "daemon.log").read_text()
        yield shop


def start_upgraded(node):
    node.program = STACKD
    node.start()


def assert_change_asks(shop):
    tasks = shop.running()
    refused = shop.apply("good day")
    assert refused.code == REFUSED, refused
    assert "volume.files_dropped" in refused.err
    assert DATABASES["shop_web"] in refused.err
    assert shop.running() == tasks


def test_upgrade_replaces_no_task_and_then_a_crash_keeps_the_container_and_a_change_asks(shop):
    node = shop.node
    tasks = shop.running()
    run(node, "exec", "shop_web", "touch", "/app/marker")  # no copy would take it along
    node.stop()
    start_upgraded(node)
    node.converged(*DATABASES)
    assert shop.running() == tasks

    shop.crash()
    assert shop.orders() == [["tea", "milk"]] * 2
    run(node, "exec", "shop_web", "test", "-e", "/app/marker")
    assert_change_asks(shop)

    tasks = shop.running()
    assert shop.apply().code == 0
    assert shop.running() == tasks
    shop.order("bread")
    shop.crash()
    assert shop.orders() == [["tea", "milk", "bread"]] * 2


def test_tasks_that_die_during_the_upgrade_keep_their_data(shop):
    tasks = shop.running()
    shop.node.stop()
    kill(tasks)
    start_upgraded(shop.node)
    shop.wait_for_successors(tasks)
    assert shop.orders() == [["tea", "milk"]] * 2
    assert_change_asks(shop)


def test_stack_that_was_stopped_for_the_upgrade_starts_with_its_data(shop):
    run(shop.node, "stop", "shop")
    shop.node.stop()
    start_upgraded(shop.node)
    run(shop.node, "start", "shop")
    shop.wait_for_successors({})
    assert shop.orders() == [["tea", "milk"]] * 2

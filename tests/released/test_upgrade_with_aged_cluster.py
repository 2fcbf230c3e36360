"""A cluster that has been in use is upgraded in place: its data stays, and the changes that wait can still be ended."""

import json
import os
import signal

import pytest

from tests.released.life import run
from tests.support.builders.sources import Repository
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import STACKD, running_node
from tests.support.images.applications import sqlite_image
from tests.support.images.archives import entry, layer

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.needs("root", "net", "git", "docker", "applications", "sqlite3"),
]

DATABASE = "/app/data/shop.db"
STACKS = ("shop", "gated", "skipped", "notes", "notes-staging")
"""`shop` has its database in its container, and the others in an anonymous volume."""


def a_stack(version, mount="/app/data", **keys):
    web = {"image": f"sqlite:{version}", "restart": "always", "deploy": {"update_config": {"monitor": "1s"}}}
    web["volumes"] = [mount] if mount else []
    return json.dumps({"services": {"web": web | keys}, "volumes": {"data": {}}})


class AgedCluster:
    """Asks the containers themselves, and not stackd, what runs and what it has stored."""

    def __init__(self, node):
        self.node = node

    def output(self, *arguments):
        done = self.node.cli(*arguments)
        return " ".join(f"{done.out} {done.err}".split())

    def task(self, stack):
        return next((task for task in self.node.tasks(f"{stack}_web") if task.state == "running"), None)

    def execute(self, stack, *command):
        return self.node.engine.docker("exec", self.task(stack).container_id, *command).split()

    def order(self, item):
        for stack in STACKS:
            statements = f"create table if not exists orders (item); insert into orders values ('{item}')"
            self.execute(stack, "sqlite3", DATABASE, statements)

    def assert_orders(self, *items):
        orders = {stack: self.execute(stack, "sqlite3", DATABASE, "select item from orders") for stack in STACKS}
        assert orders == {stack: list(items) for stack in STACKS}

    def on_second_version(self):
        return [stack for stack in STACKS if "second" in self.execute(stack, "ls", "/")]

    def pids(self):
        containers = self.node.engine.docker("ps", "--quiet").split()
        return set(self.node.engine.docker("inspect", "--format", "{{.State.Pid}}", *containers).split())

    def crash(self, *stacks):
        ended = {stack: self.task(stack) for stack in stacks}
        for task in ended.values():
            os.kill(task.pid, signal.SIGKILL)

        def have_successors():
            return all((task := self.task(stack)) and task.id != ended[stack].id for stack in stacks)

        self.node.eventually(have_successors, "the crashed tasks are replaced", 120)


def test_upgrade_keeps_tasks_data_and_waiting_changes_and_their_hints_work(release):
    with private_dockerd() as engine, running_node("docker", engine, started=False) as node:
        cluster = AgedCluster(node)
        node.program = release.program
        node.start()
        node.load_image(sqlite_image("sqlite:1"))
        node.load_image(sqlite_image("sqlite:2", layer(entry("second"))))
        ops = Repository(node.home / "ops")
        ops.commit({"shop.yaml": a_stack(1, mount=""), "gated.yaml": a_stack(1), "skipped.yaml": a_stack(1)})
        notes = Repository(node.home / "notes")
        notes.commit({"notes.yaml": a_stack(1), ".stackd.yaml": "environments: {production: {}, staging: {}}"})
        run(node, "source", "add", "ops", "--git", ops.path, "--interval", "1h")
        for name, options in ("production", ()), ("staging", ("--suffix", "-staging")):
            run(node, "source", "add", name, "--git", notes.path, "--interval", "1h", "--environment", name, *options)
        node.eventually(lambda: all(f"{stack}_web" in node.services() for stack in STACKS), "all stacks are deployed")
        node.converged(*(f"{stack}_web" for stack in STACKS))
        cluster.order("tea")
        cluster.crash("shop", "notes-staging")
        assert "copied the previous task's data" in (node.home / "daemon.log").read_text()
        cluster.order("milk")
        ops.commit(
            {
                "shop.yaml": a_stack(2, mount=""),
                "gated.yaml": a_stack(2),
                "skipped.yaml": a_stack(2, environment={"MOTTO": "${UNSET}"}),
                ".stackd.yaml": "stacks: {gated: {approval: manual}}",
            }
        )
        node.eventually(lambda: "outside its volumes" in cluster.output("plan", "--source", "ops"), "the database is found")
        assert node.cli("sync", "ops", "--wait").code == 1
        pids = cluster.pids()

        node.stop()
        node.program = STACKD
        node.start()
        assert [node.cli("sync", name, "--wait").code for name in ("ops", "production", "staging")] == [1, 0, 0]
        assert cluster.pids() == pids
        cluster.assert_orders("tea", "milk")
        status = cluster.output("status")
        assert "stackd approve ops" in status
        assert "stackd sync ops --reread --stack shop" in status

        run(node, "approve", "ops", "--yes")
        node.cli("sync", "ops", "--reread", "--stack", "shop")
        assert "volume.files_dropped" in cluster.output("status")
        cluster.crash("shop", "notes-staging")
        run(node, "restart", "shop")
        assert cluster.on_second_version() == ["gated"]
        cluster.order("bread")

        ops.commit({"shop.yaml": a_stack(2, mount="data:/app/data"), "skipped.yaml": a_stack(2, environment={"MOTTO": "hi"})})
        notes.commit({"notes.yaml": a_stack(2)})
        run(node, "sync", "ops", "--wait")
        run(node, "sync", "staging", "--wait")
        assert cluster.on_second_version() == ["shop", "gated", "skipped", "notes-staging"]
        cluster.order("jam")
        run(node, "rollback", "notes-staging", "--yes")
        assert cluster.on_second_version() == ["shop", "gated", "skipped"]
        cluster.assert_orders("tea", "milk", "bread", "jam")

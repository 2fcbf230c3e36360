"""Debian's etcd and Patroni go through the guide on three hosts, under constant writes (guarantee 12)."""

import contextlib
import json
import re
import shutil
import threading
from pathlib import Path

import pytest

from stackd.engine.state.values import Role
from tests.manual.pages import ROOT, Page
from tests.manual.reader import reader_of, serving
from tests.support.images.applications import patroni_image

PAGE = Page("operations/high-availability.md")


def count_etcd_processes():
    found = 0
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            found += path.read_bytes() == b"etcd\0"
    return found


@contextlib.contextmanager
def two_etcd_members_running():
    """Check the hosts' processes five times a second. Retried writes alone would hide a short loss of the quorum."""
    counts, done = set(), threading.Event()

    def watch():
        while not done.wait(0.2):
            counts.add(count_etcd_processes())

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
    assert min(counts) == 2


class Database:
    """The example, and a writer on every node."""

    def __init__(self, user):
        self.user = user
        self.address = f"{PAGE.quoted('host=db-1')} user=postgres password=change-me connect_timeout=3 tcp_user_timeout=10000"
        self.address += " keepalives_idle=5 keepalives_interval=2"
        shutil.copytree(ROOT / "examples/stacks/patroni", user.home / "patroni")
        (user.home / "patroni.tar").write_bytes(patroni_image())

    def start_writers(self):
        user = self.user
        results = user.write("results/writer.py", Path(__file__).with_name("constant_writer.py").read_text()).parent
        writer = {
            "image": "patroni:1",
            "command": ["python3", "/results/writer.py"],
            "init": True,
            "deploy": {"mode": "global"},
        }
        writer |= {"volumes": [f"{results}:/results"], "environment": {"DATABASE": self.address}}
        networks = {"default": {"external": True, "name": "patroni_default"}}
        user.write("load.yaml", {"x-stackd": {"executor": "container"}, "services": {"writer": writer}, "networks": networks})
        user.type("stackd cluster update --allow-add host && stackd apply -f load.yaml")

    def written(self, name):
        path = self.user.home / "results" / name
        return set(path.read_text().splitlines()) if path.exists() else set()

    def until_writable(self):
        before = {name: self.written(name) for name in ("rows", "keys")}
        self.user.until(lambda: all(self.written(name) > known for name, known in before.items()), "both databases take writes")

    def edit(self, old, new):
        path = self.user.home / "patroni/stack.yaml"
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))

    def tasks(self, *services):
        running = (task for name in services for task in self.user.manager.running_tasks(f"patroni_{name}"))
        return {task.id: task for task in running}

    def primary(self):
        """Return the node of the primary, once it has a synchronous standby."""

        def roles():
            listed = json.loads(self.user.type("stackd exec patroni_db.1 wget -qO- http://127.0.0.1:8008/cluster"))["members"]
            found = {one["role"]: one["name"] for one in listed}
            return found.keys() == {"leader", "sync_standby", "replica"} and found

        name = self.user.until(roles, "Patroni has a synchronous standby")["leader"]
        return self.user.cluster.named(next(one.node for one in self.tasks("db").values() if f"db-{one.slot}" == name))

    def check_nothing_is_lost(self):
        rows, keys = self.written("rows"), self.written("keys")
        self.user.type(f"stackd exec patroni_db.1 psql '{self.address}' -Atc 'select id from rows' >results/found-rows")
        self.user.type("stackd exec patroni_etcd.1 etcdctl get --prefix --keys-only test/ | cut -c6- >results/found-keys")
        print(f"{len(rows)} rows and {len(keys)} keys were acknowledged")
        assert not rows - self.written("found-rows")
        assert not keys - self.written("found-keys")
        assert not self.written("failed-keys")


def release(user, database):
    before = database.tasks("etcd", "db")
    database.edit("    environment:\n", "    environment:\n      RELEASE: one\n")
    assert user.follow(PAGE["Update the members"], 0).count("never below 2 of 3") == 2
    user.follow(PAGE["Update the members"], 1)
    assert before.keys().isdisjoint(database.tasks("etcd", "db"))


def bad_release(user, database):
    before = database.tasks("etcd")
    database.edit('TIMEOUT: "2500"', 'TIMEOUT: "typo"')
    assert "update paused" in user.follow(PAGE["Update the members"], 1, code=5)
    assert len(before.keys() & database.tasks("etcd").keys()) == 2
    database.edit('TIMEOUT: "typo"', 'TIMEOUT: "2500"')
    user.follow(PAGE["Update the members"], 1)


def patch_day(user, database):
    for node in user.cluster.nodes[:3]:
        user.type(f"stackd node update --availability drain --yes {node.name}")
        node.stop()
        node.start()
        user.until(lambda node=node: not node.waiting_for, "the node is back")
        user.type(f"stackd node update --availability active {node.name}")
    user.type("stackd wait patroni")


def release_without_a_host_and_replace_it(user, database):
    *nodes, spare = user.cluster.nodes
    lost, before = database.primary(), database.tasks("etcd", "db")
    user.manager = next(node for node in nodes if node is not lost)
    lost.host_of.run("ip", "address", "flush", "scope", "global")
    lost.clear()
    user.until(lambda: user.manager.nodes()[lost.name].state == "down", "the primary's host is down")
    database.until_writable()

    database.edit("RELEASE: one", "RELEASE: two")
    assert re.search(r"waiting until patroni_etcd\.\d is back", user.attempt(PAGE["Update the members"].command(0)).stdout)
    assert "waiting until patroni_etcd" in user.attempt(f"{PAGE['Update the members'].command(1)} --timeout 20s").stdout
    assert len([one for one in database.tasks("etcd", "db").values() if one.id in before and one.node != lost.name]) == 4

    spare.join(user.cluster.token(Role.WORKER, user.manager), user.manager.join_address)
    user.follow(PAGE["Replace a host"], 0, 1, words={"node3": lost.name})
    named = re.findall(r"volume abandon (patroni_\w+)-(\d)", user.attempt(PAGE["Replace a host"].command(2)).stdout)
    words = {f"{name}-3": f"{name}-{slot}" for name, slot in named}
    assert len(words) == 2
    user.follow(PAGE["Replace a host", 1], words=words)
    assert before.keys().isdisjoint(database.tasks("etcd", "db"))
    assert [one.node for one in database.tasks("etcd", "db").values()].count(spare.name) == 2


@pytest.mark.needs("postgres", "patroni")
@pytest.mark.timeout(1800)
@PAGE.followed("First start", "Update the members", "Replace a host")
def test_etcd_keeps_its_quorum_and_postgres_its_rows(tmp_path, monkeypatch):
    monkeypatch.setattr("tests.manual.reader.PATIENCE_SECONDS", 420)  # one release replaces six members in turn
    with reader_of(tmp_path, 4, managers=0) as user:
        user.manager.init()
        for node in user.cluster.nodes[1:3]:
            node.join(user.cluster.token(Role.MANAGER), user.manager.join_address)
        database = Database(user)
        assert "Leader" in user.follow(PAGE["First start", 1])
        database.start_writers()
        database.until_writable()
        with two_etcd_members_running():
            for phase in (release, bad_release, patch_day, release_without_a_host_and_replace_it):
                phase(user, database)
                database.until_writable()
        database.check_nothing_is_lost()


@PAGE.followed("Numbered services")
def test_numbered_services_are_spread_and_reach_each_other_before_they_are_healthy(tmp_path):
    def member(number):
        check = {
            "test": ["CMD", "wget", "-qO-", f"http://db-{number % 3 + 1}:8000"],
            "interval": "1s",
            "timeout": "5s",
            "retries": 60,
        }
        return {"image": "db:1", "healthcheck": check, "volumes": [f"data-{number}:/data"], **PAGE["Numbered services"].yaml}

    with reader_of(tmp_path, 3) as user:
        user.image("db:1", serving("up"))
        for dialect in ("swarm", "compose"):
            stack = {
                "services": {f"db-{one}": member(one) for one in (1, 2, 3)},
                "volumes": {f"data-{one}": {} for one in (1, 2, 3)},
            }
            user.write(f"{dialect}-db.yaml", stack | {"x-stackd": {"executor": "container", "dialect": dialect}})
            user.type(f"stackd apply -f {dialect}-db.yaml")
            assert len({user.manager.running_tasks(f"{dialect}-db_db-{one}")[0].node for one in (1, 2, 3)}) == 3

"""Tests the course of `stackd node upgrade`. tests/integration/install/test_node_upgrade.py has real servers."""

from types import SimpleNamespace

import click
import pytest
from msgspec.structs import replace

from stackd import __version__
from stackd.api.cluster import UNLOCK_KEY, UnlockKeyResponse
from stackd.api.control.cluster_settings import UPDATE_CLUSTER
from stackd.api.control.service import INSPECT, ServiceDetail
from stackd.api.views import EncryptionView
from stackd.base.errors import StackdError
from stackd.cli.commands.cluster.node_upgrade import command
from stackd.cli.commands.cluster.node_upgrade.rules import version_order
from stackd.cli.servers.installation import Installation
from stackd.cli.servers.payload import Payload
from stackd.cli.servers.system import System
from tests.support.fakes.control_service import a_node, a_service, a_task

OLD = "2.0.0"
COMMIT = "c0ffee"
UPGRADE = ("node", "upgrade", "east", "west", "north", "--timeout", "1ms")


class Cluster:
    """Three managers, of which east leads. `done` has each change of a server."""

    def __init__(self, control):
        self.control = control
        self.done = []
        self.key = ""
        self.locked = set()
        self.commits = {}
        self.after_restart = lambda name: None
        system = System(distribution="debian", release="12", architecture="amd64", package_version=OLD)
        self.systems = dict.fromkeys(UPGRADE[2:5], replace(system, has_systemd=True, has_stackd=True, runs_service=True))
        control.node_list = tuple(
            a_node(id=name, hostname=name, version=OLD, manager_status="reachable") for name in self.systems
        )
        self.change("east", manager_status="leader")

    def change(self, name, **fields):
        self.control.node_list = tuple(replace(node, **fields) if node.id == name else node for node in self.control.node_list)

    def server(self, name, _purpose):
        def unlock(*_, stdin):
            assert stdin == self.key
            self.locked.remove(name)
            self.done.append(f"unlock {name}")

        def run(*words):
            if "backup" in words:
                self.done.append(f"back up {name}")

        server = SimpleNamespace(destination=name, as_root=[], run=run, run_json=unlock)
        server.check_root = server.close = lambda: None
        server.local_node = lambda: {"node_id": name, "state": "locked" if name in self.locked else "manager", "message": ""}
        server.commits = lambda: (self.commits[name],) * 2
        return server

    def prepare(self, installation):
        server, payload = installation.server, installation.payload
        self.done.append(" ".join(("send", payload.architecture, "to", server.destination, *installation.tools)))

    def set_encryption(self, setting):
        encryption = EncryptionView(setting=setting, stage="on" if setting else "off", is_settled=True)
        self.control.info = replace(self.control.info, cluster=replace(self.control.info.cluster, encryption=encryption))
        return self.control.info.cluster

    def install(self, name):
        self.commits[name] = COMMIT
        self.done.append(f"install {name}")
        self.change(name, version=__version__)
        self.systems[name] = replace(self.systems[name], package_version=__version__.replace(".dev", "~dev"))
        if self.key:
            self.locked.add(name)
        self.after_restart(name)


@pytest.fixture
def cluster(stackd, monkeypatch):
    cluster = Cluster(stackd.control)
    stackd.control.handlers[UNLOCK_KEY] = lambda _: UnlockKeyResponse(key=cluster.key)
    stackd.control.handlers[INSPECT] = lambda _: ServiceDetail(service=a_service(), spec={"fence": True})
    stackd.control.service_list = (a_service(),)
    monkeypatch.setattr(command, "Server", cluster.server)
    monkeypatch.setattr(command, "survey", lambda server: cluster.systems[server.destination])
    monkeypatch.setattr("stackd.cli.wait.poll.POLL_INTERVAL_SECONDS", 0)
    monkeypatch.setattr("stackd.cli.servers.payload.build_commit", lambda: COMMIT)
    monkeypatch.setattr(Installation, "prepare", lambda self: cluster.prepare(self))  # noqa: PLW0108
    monkeypatch.setattr(Installation, "install", lambda self: cluster.install(self.server.destination))
    return cluster


def test_all_is_sent_and_backed_up_first_and_the_leader_is_last(stackd, cluster):
    assert stackd(*UPGRADE, "--dry-run").code == 0
    assert cluster.done == []
    assert stackd(*UPGRADE).code == 0
    assert stackd(*UPGRADE).out.count("already has") == 3
    sent = ["send amd64 to west", "send amd64 to north", "send amd64 to east"]
    assert cluster.done == [*sent, "back up west", "install west", "install north", "install east"]


def test_each_server_gets_the_package_of_its_architecture(stackd, cluster):
    cluster.systems["north"] = replace(cluster.systems["north"], architecture="arm64")
    assert stackd(*UPGRADE).code == 0
    assert cluster.done[:3] == ["send amd64 to west", "send arm64 to north", "send amd64 to east"]


@pytest.mark.parametrize(("commit", "upgrades"), [(COMMIT, False), ("", False), ("beef", True), (f"{COMMIT}-dirty", True)])
def test_a_node_with_the_same_version_is_upgraded_if_its_commit_may_differ(stackd, cluster, monkeypatch, commit, upgrades):
    stackd(*UPGRADE)
    monkeypatch.setattr("stackd.cli.servers.payload.build_commit", lambda: commit)
    assert ("already has" not in stackd(*UPGRADE, "--dry-run").out) is upgrades


def test_a_daemon_that_still_runs_the_old_commit_stops_the_upgrade(stackd, cluster, monkeypatch):
    stackd(*UPGRADE)
    monkeypatch.setattr("stackd.cli.servers.payload.build_commit", lambda: "beef")
    assert (stackd(*UPGRADE).code, cluster.done[-1]) == (4, "install west")


@pytest.mark.parametrize(
    ("setting", "options", "answer", "result"),
    [(None, (), True, True), (None, (), False, None), (None, ("--yes",), True, None), (False, (), True, False)],
)
def test_encryption_is_offered_where_nobody_has_chosen(stackd, cluster, monkeypatch, setting, options, answer, result):
    cluster.set_encryption(setting)
    cluster.systems["west"] = replace(cluster.systems["west"], missing_tools="wireguard-tools apparmor")
    stackd.control.handlers[UPDATE_CLUSTER] = lambda asked: cluster.set_encryption(asked.encrypt_traffic)
    monkeypatch.setattr("stackd.cli.commands.cluster.encryption.will_ask", lambda _, yes: not yes)
    monkeypatch.setattr(click, "confirm", lambda *_, **__: answer)
    done = stackd(*UPGRADE, *options)
    assert done.code == 0, done.err
    assert stackd.control.info.cluster.encryption.setting is result
    assert ("--no-encrypt-traffic" in done.err) is (result is None)
    assert cluster.done[0] == ("send amd64 to west wireguard-tools" if setting is None else "send amd64 to west")


def test_encryption_is_not_offered_while_a_node_has_the_old_version(stackd, cluster):
    cluster.set_encryption(None)
    assert "encrypt" not in stackd("node", "upgrade", "west").err


def test_failed_preparation_restarts_nothing(stackd, cluster, monkeypatch):
    def prepare(installation):
        if installation.server.destination == "east":
            raise StackdError("server.install", "the disk is full")

    monkeypatch.setattr(Installation, "prepare", prepare)
    assert stackd(*UPGRADE).code == 1
    assert cluster.done == []


def test_each_manager_is_unlocked_before_the_next_restarts(stackd, cluster):
    cluster.key = "STKEY-secret"
    done = stackd(*UPGRADE)
    assert cluster.done[4:7] == ["install west", "unlock west", "install north"]
    assert (done.code, cluster.locked) == (0, set())
    assert cluster.key not in done.out + done.err


@pytest.mark.parametrize("fault", [{"state": "down"}, {"manager_status": "unreachable"}, {"version": OLD}, {}])
def test_upgrade_stops_at_a_node_or_service_that_does_not_return(stackd, cluster, fault):
    def fail(name):
        cluster.change(name, **fault)
        if not fault:
            stackd.control.service_list = (a_service(running=2),)

    cluster.after_restart = fail
    done = stackd(*UPGRADE)
    assert (done.code, cluster.done[-1]) == (4, "install west")
    assert "no further node" in done.err


def test_service_that_was_already_broken_does_not_stop_the_upgrade(stackd, cluster):
    stackd.control.service_list = (a_service(running=1, converged=False),)
    cluster.after_restart = lambda _: setattr(stackd.control, "service_list", (a_service(running=0, converged=False),))
    assert stackd(*UPGRADE).code == 0


@pytest.mark.parametrize(
    ("node", "system", "said"),
    [
        ({"version": "99.0.0"}, {}, "newer than"),
        ({}, {"package_version": "99.0.0"}, "newer than"),
        ({}, {"package_version": ""}, "/opt/stackd/bin/pip install"),
        ({}, {"runs_service": False}, "isn't running"),
        ({"id": "other"}, {}, "not a node of this cluster"),
        ({"manager_status": "unreachable"}, {}, "north is unreachable"),
    ],
)
def test_doubt_about_the_last_host_changes_none(stackd, cluster, node, system, said):
    cluster.change("north", **node)
    cluster.systems["north"] = replace(cluster.systems["north"], **system)
    done = stackd(*UPGRADE)
    assert (done.code, cluster.done) == (3, [])
    assert said in " ".join(done.err.split())


def test_manager_left_locked_is_named_with_the_command_that_unlocks_it(stackd, cluster):
    cluster.locked.add("west")
    assert "ssh -t west stackd cluster unlock" in " ".join(stackd(*UPGRADE).err.split())


@pytest.mark.parametrize(("managers", "named"), [(3, ["shop_web.1"]), (2, ["shop_web.1", "shop_web.2"])])
def test_fenced_tasks_are_named_on_every_node_that_loses_its_managers(stackd, cluster, managers, named):
    stackd.control.task_list = (a_task(1, node="east"), a_task(2, node="north"))
    if managers == 2:
        cluster.change("north", role="worker", manager_status="")
    said = stackd("node", "upgrade", "east", "--dry-run").err
    assert [task.name for task in stackd.control.task_list if task.name in said] == named


def test_development_build_is_older_than_its_release():
    versions = ["1.5.0", "1.6.0.dev0", "1.6.0", "1.6.1", "1.10.0"]
    assert sorted(set(versions), key=version_order) == versions


@pytest.mark.parametrize("hosts", [("east", "west", "north"), ("east",)])
def test_cluster_with_a_node_that_would_skip_a_release_is_sent_through_it(stackd, cluster, hosts):
    cluster.change("north", version="1.6.0")
    done = stackd("node", "upgrade", *hosts)
    assert (done.code, cluster.done) == (3, [])
    assert "north (1.6.0)" in " ".join(done.err.split())
    assert "first upgrade them to 2.0" in " ".join(done.err.split())


def test_old_node_that_is_down_does_not_stop_the_upgrade_of_the_others(stackd, cluster):
    cluster.change("north", version="1.6.0", role="worker", manager_status="", state="down")
    assert stackd("node", "upgrade", "east", "west").code == 0


def test_manager_that_is_shut_out_for_its_age_gets_the_previous_release_first_and_makes_no_backup(stackd, cluster, monkeypatch):
    cluster.change("north", version="1.6.0", state="disconnected", unhealthy=True, manager_status="unreachable")
    cluster.systems["north"] = replace(cluster.systems["north"], package_version="1.6.0")
    assert "first upgrade them to 2.0" in " ".join(stackd(*UPGRADE).err.split())
    monkeypatch.setattr(command, "payload_for", lambda *_: Payload("2.0.1", "amd64", given=b""))
    cluster.after_restart = lambda name: cluster.change(
        name, version="2.0.1", state="ready", unhealthy=False, manager_status="reachable"
    )
    assert stackd("node", "upgrade", "west", "north").code == 0
    assert cluster.done[2:] == ["back up west", "install north", "install west"]

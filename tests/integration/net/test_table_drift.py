"""Tests that a repair loads a table again only if it has changed, because loading it can refuse a connection."""

import subprocess
from contextlib import closing

import pytest

from stackd.net.bridge.host_network import BridgeNetwork
from stackd.net.kernel import namespaces
from stackd.net.overlay.task_rules import Ruleset, TaskRules
from stackd.net.ports.rules import PublishedPort

pytestmark = pytest.mark.needs("root", "net")


@pytest.fixture
def host():
    with namespaces.anonymous() as descriptor:
        yield f"/proc/self/fd/{descriptor}"


def nft(command):
    """Run an nft command. Listings include the handles, which a reload changes."""
    return subprocess.run(["nft", "--handle", command], check=True, capture_output=True, text=True).stdout


def check_repairs(repair, table, harms):
    before = nft(f"list table {table}")
    nft("add table ip fail2ban")
    assert not repair()
    assert nft(f"list table {table}") == before
    for harm in (*harms, f"flush chain {table} output", f"add table {table} {{ flags dormant; }}", "flush ruleset"):
        nft(harm)
        assert repair(), harm
        assert len(nft(f"list table {table}").splitlines()) == len(before.splitlines()), harm
        assert not repair(), harm


def test_rules_of_published_ports_are_reloaded_only_after_a_change_to_their_own_table(host, tmp_path):
    def script():
        with closing(BridgeNetwork(tmp_path)) as network, namespaces.anonymous() as old, namespaces.anonymous() as new:
            for name, task, numbers in (("old", old, range(8000, 8030)), ("new", new, range(8040, 8010, -1))):
                network.attach(network.allocate(name), f"/proc/self/fd/{task}")
                network.reserve(name, [PublishedPort(number, 80, group="web") for number in numbers])
                network.publish(name)
            network.withdraw("old")
            check_repairs(network.repair, "ip stackd0", ["delete element ip stackd0 published { tcp . 8020 }"])

    namespaces.inside(host, script)


def test_rules_of_a_task_are_reloaded_only_after_a_change_to_their_own_table(host):
    many = tuple(f"10.9.1.{number}" for number in range(100))
    with closing(TaskRules(host)) as rules:
        rules.load(Ruleset({"10.9.0.200": ("10.9.0.2",), "10.9.0.201": many}, waiting=frozenset({"10.9.0.200"})))
        rules.load(Ruleset({"10.9.0.100": (), "10.9.0.200": ("10.9.0.2", "10.9.0.3"), "10.9.0.201": many[:90]}))
        harm = "delete element inet stackd services4 { 10.9.0.200 }"
        namespaces.inside(host, lambda: check_repairs(rules.repair, "inet stackd", [harm]))


def test_removal_of_an_orphan_spares_the_new_bridge_that_has_taken_its_name(host, tmp_path, monkeypatch):
    def script():
        for name in ("gone", "slow", "fast"):
            (tmp_path / name).mkdir()
        with closing(BridgeNetwork(tmp_path / "gone")) as gone:
            gone.allocate("old")
        (tmp_path / "gone").rmdir()
        with closing(BridgeNetwork(tmp_path / "slow")) as slow, closing(BridgeNetwork(tmp_path / "fast")) as fast:
            remove, endpoints = slow._remove, []
            monkeypatch.setattr(slow, "_remove", lambda orphan: (endpoints.append(fast.allocate("new")), remove(orphan)))
            slow.allocate("late")
            with namespaces.anonymous() as task:
                fast.attach(endpoints[0], f"/proc/self/fd/{task}")
            fast.repair()
            assert "masquerade" in nft("list table ip stackd0")

    namespaces.inside(host, script)

"""Managers that `force-new` has left out form no second cluster, and a restored copy stops no live manager."""

import http.client
import shutil
import time

import pytest

from stackd.daemon.roles.removal_watch import EPOCH_INTERVAL_SECONDS, EPOCH_TIMEOUT_SECONDS
from tests.chaos.cluster.commands import accepted_command
from tests.chaos.cluster.recorder import Recorder
from tests.chaos.cluster.shop import Shop
from tests.support.hosts.cluster import cluster_of

pytestmark = [pytest.mark.needs("root", "net"), pytest.mark.timeout(400)]


def continue_alone(cluster, survivor):
    survivor.stop()
    accepted_command(survivor, "cluster", "force-new", "--data-dir", str(survivor.data), "--yes")
    survivor.start_soon()
    cluster.leader([survivor])


def until_state(cluster, state, *nodes):
    cluster.eventually(lambda: all(node.state == state for node in nodes), f"the nodes are in the state {state}")


def test_former_managers_that_start_together_are_excluded_until_they_are_demoted():
    with cluster_of(3) as cluster:
        cluster.form(3)
        survivor, kept, removed = cluster.nodes
        kept.kill()
        removed.kill()
        continue_alone(cluster, survivor)
        accepted_command(survivor, "node", "demote", "--detach", removed.name)
        accepted_command(survivor, "node", "rm", "--force", removed.name)
        kept.start_soon()
        removed.start_soon()
        until_state(cluster, "excluded", kept, removed)
        for node in (kept, removed):
            said = node.cli("status").err
            assert "error[daemon.excluded]" in said
            assert f"the manager at {survivor.address} has continued" in said
            assert list((node.data / "raft").glob("log-*"))
        assert f"`stackd node demote {kept.id}`" in kept.cli("cluster", "info").err

        accepted_command(survivor, "node", "demote", kept.id)
        until_state(cluster, "worker", kept)
        accepted_command(survivor, "node", "promote", kept.id)
        cluster.eventually(lambda: survivor.nodes()[kept.name].manager_status == "reachable", "it is a manager again")


@pytest.mark.long
@pytest.mark.needs("haproxy")
def test_former_manager_that_kept_running_fails_its_health_path_and_can_still_take_over(tmp_path):
    with cluster_of(3) as cluster:
        cluster.form(3)
        survivor, former, dead = cluster.nodes
        shop = Shop(tmp_path / "shop", former, Recorder())
        shop.file.write_text(shop.file.read_text().replace("  db:\n", "  db:\n    x-stackd: {fence: true}\n"))
        accepted_command(survivor, "node", "update", "--entry", "on", former.name)
        accepted_command(survivor, "cluster", "update", "--health-path", "/up")
        accepted_command(survivor, "apply", "-f", str(shop.file), "--yes")

        def health():
            connection = http.client.HTTPConnection(former.host_of.address, timeout=5)
            try:
                connection.request("GET", "/up")
                return connection.getresponse().status
            finally:
                connection.close()

        cluster.eventually(lambda: former.host_of.call(health) == 200, "the health path passes")
        dead.kill()
        survivor.stop()
        lost = "reaches 1 of 3 managers, but not node1, node3; nodes without a leader stop shop_db"
        cluster.eventually(lambda: lost in former.cli("status").err, "status explains the lost quorum")
        survivor.start_soon()
        survivor.wait_started()
        continue_alone(cluster, survivor)
        until_state(cluster, "excluded", former)
        cluster.eventually(lambda: former.host_of.call(health) == 503, "the health path fails")
        cluster.eventually(lambda: not former.host_of.call(lambda: shop.order(former.host_of.address)), "its data is in use")

        survivor.kill()
        former.stop()
        former.start_soon()
        until_state(cluster, "excluded", former)
        continue_alone(cluster, former)
        cluster.eventually(lambda: former.host_of.call(health) == 200, "the health path passes again")


@pytest.mark.long
def test_restored_copy_at_the_address_of_a_dead_manager_stops_no_live_one(tmp_path):
    with cluster_of(3) as cluster:
        cluster.form(3)
        first, second, trial = cluster.nodes
        backup = str(tmp_path / "state.backup")
        accepted_command(first, "cluster", "backup", backup)
        trial.clear()
        shutil.rmtree(trial.data)
        options = ("--data-dir", str(trial.data), "--executor", "process", "--advertise-addr", trial.address)
        accepted_command(trial, "cluster", "restore", *options, backup)
        trial.start_soon()
        trial.wait_started()
        cluster.eventually(lambda: trial.cli("node", "ls").code == 0, "the copy has a leader")

        second.stop()
        cluster.eventually(lambda: "no quorum" in first.cli("status").err, "the live cluster has no leader")
        time.sleep(2 * (EPOCH_INTERVAL_SECONDS + EPOCH_TIMEOUT_SECONDS))
        second.start_soon()
        cluster.eventually(lambda: second.cli("cluster", "update", "--history", "7").code == 0, "it accepts a change")
        assert [node.state for node in cluster.nodes] == ["manager"] * 3

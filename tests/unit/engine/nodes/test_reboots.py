"""The record that `stackd node reboot` keeps on a node, and the wait before a node's data counts as lost."""

import pytest

from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import DAY, MINUTE, SECOND
from stackd.engine.admit.inputs import RaiseLevel, UpdateCluster, UpdateNode
from stackd.engine.admit.inputs.nodes import RebootStep
from stackd.engine.state.nodes.absence import lost_at
from stackd.engine.state.values import Availability
from stackd.engine.state.values.reboots import RebootStage
from tests.support.builders.engine import TEST_USER, ToyCluster


@pytest.fixture
def cluster():
    cluster = ToyCluster(nodes=2)
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    return cluster


def step(cluster, stage, node="node1"):
    availability = Availability.DRAIN if stage is RebootStage.PREPARING else None
    return cluster.submit(UpdateNode(id=node, principal=TEST_USER, availability=availability, reboot=RebootStep(stage=stage)))


def set_availability(cluster, availability):
    return cluster.submit(UpdateNode(id="node1", principal=TEST_USER, availability=availability))


@pytest.mark.parametrize("earlier", Availability)
def test_a_node_gets_its_earlier_availability_back_also_after_a_second_beginning(cluster, earlier):
    set_availability(cluster, earlier)
    for stage in (RebootStage.PREPARING, RebootStage.REBOOTING, RebootStage.PREPARING, RebootStage.REBOOTING):
        step(cluster, stage)
        assert cluster.view.nodes["node1"].availability is Availability.DRAIN
    step(cluster, RebootStage.RETURNING)
    assert cluster.view.nodes["node1"].availability is earlier


def test_data_is_never_lost_until_the_reboot_is_finished(cluster):
    for stage in (RebootStage.PREPARING, RebootStage.REBOOTING, RebootStage.RETURNING):
        step(cluster, stage)
        assert lost_at(cluster.view, "node1", cluster.now) is None
        assert lost_at(cluster.view, "node2", cluster.now) == cluster.now + 10 * MINUTE
    step(cluster, RebootStage.FINISHED)
    assert lost_at(cluster.view, "node1", cluster.now) == cluster.now + 10 * MINUTE


def test_setting_the_availability_abandons_a_reboot_and_the_wait_begins_only_then(cluster):
    down_at = cluster.now
    step(cluster, RebootStage.PREPARING)
    cluster.submit(UpdateNode(id="node1", principal=TEST_USER, labels=(("disk", "ssd"),)))
    assert lost_at(cluster.view, "node1", down_at) is None
    cluster.round(DAY)
    set_availability(cluster, Availability.DRAIN)
    assert lost_at(cluster.view, "node1", down_at) == cluster.now + 10 * MINUTE
    assert step(cluster, RebootStage.REBOOTING).code == "node.reboot.changed"


def test_a_step_may_be_repeated_but_not_skipped(cluster):
    assert step(cluster, RebootStage.REBOOTING).code == "node.reboot.changed"
    step(cluster, RebootStage.PREPARING)
    assert step(cluster, RebootStage.RETURNING).code == "node.reboot.changed"
    assert step(cluster, RebootStage.REBOOTING).changed
    assert not step(cluster, RebootStage.REBOOTING).changed


def test_only_one_node_is_rebooted_at_a_time(cluster):
    step(cluster, RebootStage.PREPARING)
    refusal = step(cluster, RebootStage.PREPARING, "node2")
    assert refusal.code == "node.reboot.busy"
    assert "`stackd node update --availability active host1`" in refusal.hint
    assert cluster.view.nodes["node2"].availability is Availability.ACTIVE


def test_a_digest_of_excessive_length_is_refused(cluster):
    given = RebootStep(stage=RebootStage.PREPARING, command_digest="a" * 65)
    assert cluster.submit(UpdateNode(id="node1", principal=TEST_USER, reboot=given)).code == "spec.value.form"


def test_the_wait_is_a_setting_of_at_least_two_minutes(cluster):
    for wait in (0, 119 * SECOND, 31 * DAY):
        assert cluster.submit(UpdateCluster(principal=TEST_USER, lost_after_ns=wait)).code == "cluster.setting"
    cluster.submit(UpdateCluster(principal=TEST_USER, lost_after_ns=2 * MINUTE))
    assert lost_at(cluster.view, "node1", cluster.now) == cluster.now + 2 * MINUTE


def test_setting_the_availability_of_a_node_that_is_back_finishes_its_reboot(cluster):
    for stage in (RebootStage.PREPARING, RebootStage.REBOOTING, RebootStage.RETURNING):
        step(cluster, stage)
    set_availability(cluster, Availability.ACTIVE)
    assert cluster.view.nodes["node1"].reboot.stage is RebootStage.FINISHED

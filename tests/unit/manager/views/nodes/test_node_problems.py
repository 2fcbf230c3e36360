"""The problem of a down node fits what has happened to its host."""

from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import HOUR, MINUTE
from stackd.engine.admit.inputs import RaiseLevel, RegisterNode, ReportNode, UpdateNode
from stackd.engine.admit.inputs.nodes import RebootStep, ReportNodeClock
from stackd.engine.state.values import Availability, NodeState
from stackd.engine.state.values.reboots import RebootStage
from stackd.manager.views.nodes.problems import node_problems
from stackd.manager.views.nodes.reboots import reboot_problems
from tests.support.builders.engine import TEST_USER, ToyCluster, a_description, a_node
from tests.unit.manager.volumes.auto_restore_support import a_cluster


def problem(cluster):
    (found,) = node_problems(cluster.view, cluster.now)
    return found


def test_a_down_node_is_to_be_restarted_until_its_host_joins_as_a_new_node():
    cluster = ToyCluster(2)
    cluster.submit(ReportNode(id="node2", state=NodeState.DOWN, message="heartbeat failure", host_answers=True))
    assert problem(cluster).next == "run `sudo systemctl restart stackd` on host2"

    rejoined = a_node(3)
    cluster.submit(RegisterNode(id=rejoined.id, description=a_description(2), node=rejoined))
    assert problem(cluster).next == "if it is gone for good, run `stackd node rm node2`"


def test_the_hint_for_a_dead_server_says_how_to_go_on_without_it_and_names_its_data():
    cluster = a_cluster()
    found = problem(cluster)
    assert found.next.endswith(f"to go on without it and its data in data, wal, run `stackd node rm {found.subject}`")


def test_a_wrong_clock_is_named_until_the_node_connects():
    cluster = ToyCluster(2)
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    report = ReportNodeClock(id="node2", skew="more than a day behind")
    assert not cluster.submit(report).changed, "a connected node reports its clock with its heartbeats"
    cluster.submit(ReportNode(id="node2", state=NodeState.DISCONNECTED, message="the session ended"))
    cluster.submit(report)
    cluster.crash(2)
    found = problem(cluster)
    assert found.what == "node host2 is down, and its clock is wrong"
    assert "its clock was more than a day behind the leader's" in found.why
    assert found.next.startswith("correct the clock on host2")

    cluster.submit(RegisterNode(id="node2", description=a_description(2), remark="its clock is more than a minute behind"))
    assert (problem(cluster).what, problem(cluster).level) == ("node host2", "know")
    assert problem(cluster).next.startswith("correct the clock on host2")


def test_a_reboot_is_notified_only_once_it_has_taken_too_long():
    cluster = ToyCluster(2)
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))

    def notified(after):
        now = cluster.now + after
        return [
            found.what
            for found in (*node_problems(cluster.view, now), *reboot_problems(cluster.view, now))
            if not found.expected
        ]

    begin = RebootStep(stage=RebootStage.PREPARING)
    cluster.submit(UpdateNode(id="node2", principal=TEST_USER, availability=Availability.DRAIN, reboot=begin))
    assert (notified(59 * MINUTE), notified(HOUR)) == ([], ["the reboot of host2 isn't finished"])

    cluster.submit(UpdateNode(id="node2", principal=TEST_USER, reboot=RebootStep(stage=RebootStage.REBOOTING)))
    cluster.crash(2)
    assert notified(14 * MINUTE) == []
    assert notified(15 * MINUTE) == ["node host2 is down", "the reboot of host2 isn't finished"]
    (unfinished,) = reboot_problems(cluster.view, cluster.now)
    assert unfinished.next.endswith("`stackd node update --availability active host2`")

"""Tests of the leader's record of resource usage, and of the RPCs and metrics that show it."""

import pytest

from stackd.api.control.stats import StatsRequest
from stackd.base.errors import NotFound
from stackd.base.time import HOUR, MINUTE
from stackd.daemon.listeners.service_metrics import service_metrics
from stackd.engine.admit.inputs import StartOneOff
from stackd.engine.state.task_state import TaskState
from tests.support.builders.engine import TEST_USER, a_spec, settings
from tests.support.simulator.loop import run
from tests.unit.manager.usage.monitor_support import Leader


@pytest.fixture
def leader():
    return Leader()


def test_first_usage_poll_is_a_baseline_and_later_polls_add_to_the_totals(leader):
    leader.poll(2)
    assert leader.metrics() == {
        "cpu_seconds_total": 15,
        "memory_bytes": 2000,
        "network_receive_bytes_total": 0,
        "network_transmit_bytes_total": 300,
        "restarts_total": 0,
    }


def test_usage_counters_keep_growing_across_a_task_restart_and_the_restart_is_counted_for_an_hour(leader):
    leader.poll(2)
    cluster, seen = leader.cluster, len(leader.cluster.history)
    cluster.report(cluster.running()[0], TaskState.FAILED)
    cluster.settle()
    for changes in cluster.history[seen:]:
        leader.listener(changes)
        leader.minutes.add_records(changes.puts, cluster.now)
    leader.poll()
    assert leader.metrics()["cpu_seconds_total"] >= 30
    assert run(leader.handlers.stats(StatsRequest(), None)).items[0].restarts == 1
    cluster.now += HOUR + MINUTE
    assert leader.metrics()["restarts_total"] == 1
    assert run(leader.handlers.stats(StatsRequest(), None)).items[0].restarts == 0


def test_unresponsive_nodes_leave_a_gap_in_the_metrics_instead_of_zeros(leader):
    leader.poll()
    leader.away = {"node1", "node2"}
    leader.poll()
    assert leader.metrics() == {"restarts_total": 0}
    assert run(leader.handlers.stats(StatsRequest(), None)).items[0].restarts is None
    leader.away = set()
    leader.poll()
    assert leader.metrics()["cpu_seconds_total"] == 30


def test_totals_of_removed_services_are_forgotten(leader):
    leader.poll()
    leader.cluster.deploy(("web", a_spec(), settings(2)), ("db", a_spec(), settings()))
    leader.cluster.settle()
    leader.poll()
    assert sorted(totals.memory_bytes for totals in leader.monitor.services.values()) == [1000, 2000]
    leader.cluster.run(wanted=settings(2))
    leader.cluster.settle()
    leader.poll()
    assert len(leader.monitor.services) == 1


def test_stats_list_the_tasks_that_an_unresponsive_node_did_not_measure(leader):
    leader.away = {"node1"}
    (service,) = run(leader.handlers.stats(StatsRequest(services=("shop_web", "shop_web")), None)).items
    assert [one.node for one in service.tasks] == ["host2"]
    assert {one.node: one.error for one in service.unmeasured} == {"host1": "the node does not respond"}
    with pytest.raises(NotFound):
        run(leader.handlers.stats(StatsRequest(services=("nobody",)), None))


def test_one_off_command_is_listed_only_while_it_runs_and_has_no_metrics():
    leader = Leader()
    cluster = leader.cluster

    def listed():
        return [one.service for one in run(leader.handlers.stats(StatsRequest(), None)).items]

    cluster.submit(StartOneOff(name="once", service="shop_web", command=("sh",), principal=TEST_USER))
    cluster.until(lambda: bool(cluster.running("once")))
    leader.poll()
    assert "once" in listed()
    families = service_metrics(leader.view, leader.monitor)
    assert {sample.labels["service"] for family in families for sample in family.samples} == {"shop_web"}
    cluster.report(cluster.running("once")[0], TaskState.COMPLETE)
    assert listed() == ["shop_web"]

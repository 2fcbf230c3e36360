"""A change that replaces no task doesn't move a working route to a port on which nothing listens."""

import pytest

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ForceUpdate, RollbackService, SetSpec
from stackd.engine.outcome.service_outcomes import outcome_of
from stackd.engine.slots.routes.request_waits import requests_wait
from stackd.engine.state.status import ListeningSocket
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM
from stackd.spec.stack import Route, UpdateConfig, UpdateOrder
from tests.support.builders.engine import ToyCluster, a_spec, on, settings


def routed(port, **update):
    return settings(
        routes=(Route(host="shop.test", port=port),), update=UpdateConfig(progress_deadline_ns=20 * SECOND, **update)
    )


def listen(cluster, *ports):
    sockets = tuple(ListeningSocket(port=port, address="0.0.0.0") for port in ports)
    cluster.report(cluster.running()[0], TaskState.RUNNING, listeners=sockets)


def serving(*ports):
    cluster = ToyCluster()
    cluster.run(a_spec(), routed(8000))
    cluster.settle()
    listen(cluster, *ports)
    return cluster


def port_and_outcome(cluster):
    return cluster.service().settings.routes[0].port, outcome_of(cluster.view, cluster.service()).state


def deploy(cluster, port):
    cluster.run(a_spec(), routed(port))


def deploy_with_constraint(cluster, port):
    cluster.run(a_spec(placement=on("node.labels.old!=yes")), routed(port))


def update_by_hand(cluster, port):
    cluster.submit(SetSpec(name="shop_web", spec=cluster.service().spec, settings=routed(port), principal=SYSTEM))


@pytest.fixture
def mistyped():
    cluster = serving(8000)
    deploy(cluster, 800)
    cluster.rounds(3, 10 * SECOND)
    return cluster


@pytest.mark.parametrize("change", [deploy, deploy_with_constraint, update_by_hand])
def test_mistyped_port_fails_at_the_deadline_and_the_route_stays_until_it_is_corrected(change):
    cluster = serving(8000)
    tasks = cluster.live()
    change(cluster, 800)
    assert port_and_outcome(cluster) == (8000, "waiting")
    cluster.rounds(3, 10 * SECOND)
    assert port_and_outcome(cluster) == (8000, "failed")
    assert "listens on 0.0.0.0:800;" in outcome_of(cluster.view, cluster.service()).cause.message
    change(cluster, 8000)
    assert (port_and_outcome(cluster), cluster.live()) == ((8000, "converged"), tasks)


@pytest.mark.parametrize("listening", [(8000, 9000), (9000,), (3000,), ()])
def test_route_moves_at_once_if_the_new_port_is_served_or_the_old_one_was_not(listening):
    cluster = serving(*listening)
    deploy(cluster, 9000)
    assert port_and_outcome(cluster) == (9000, "converged")


def test_route_moves_when_the_program_opens_the_port(mistyped):
    listen(mistyped, 800)
    assert port_and_outcome(mistyped) == (800, "converged")


def test_rollback_discards_the_change(mistyped):
    mistyped.submit(RollbackService(name="shop_web", principal=SYSTEM))
    assert port_and_outcome(mistyped) == (8000, "converged")


def test_release_of_another_program_takes_the_port_and_must_serve_the_route(mistyped):
    mistyped.run(a_spec("v2"), routed(800))
    assert port_and_outcome(mistyped) == (800, "rolling")
    assert any(task.must_serve for task in mistyped.live())


def test_crash_and_restart_keep_the_route_and_its_requests(mistyped):
    mistyped.report(mistyped.running()[0], TaskState.FAILED)
    assert requests_wait(mistyped.view, mistyped.service())
    mistyped.until(mistyped.running)
    crashed = mistyped.running()
    mistyped.submit(ForceUpdate(name="shop_web", principal=SYSTEM))
    mistyped.until(lambda: mistyped.running() not in ([], crashed))
    assert port_and_outcome(mistyped) == (8000, "failed")


def test_port_of_an_unfinished_release_is_corrected_at_once():
    cluster = serving(8000)
    for port in (8000, 9000):
        cluster.run(a_spec("v2"), routed(port, order=UpdateOrder.START_FIRST))
    assert port_and_outcome(cluster) == (9000, "rolling")

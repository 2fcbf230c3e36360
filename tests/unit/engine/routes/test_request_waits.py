"""The times at which the clients of a service wait for its next task."""

from itertools import groupby

import pytest
from msgspec.structs import replace

from stackd.base.time import MINUTE, SECOND
from stackd.engine.admit.inputs import RollbackService, ScaleService
from stackd.engine.slots.routes.request_waits import requests_wait, takes_traffic_on_all_ports
from stackd.engine.state.task_state import TaskState
from stackd.manager.core.faults import FaultLog
from stackd.manager.networks.routing_mesh import MeshPorts
from stackd.manager.networks.waiting_services import WaitingServices
from stackd.spec.stack import FailureAction, Port, RestartPolicy
from tests.support.builders.engine import a_spec
from tests.unit.engine.releases.broken_releases_support import ONE_PER_NODE, START_FIRST, Shop

SERVED, WAITING, REFUSED = "served", "waiting", "refused"


class WatchedShop(Shop):
    """A service with one replica. It notes what clients get after every log entry, and checks the leader's index."""

    def __init__(self, **options):
        self.seen, self.index = [], None
        super().__init__(1, **options)
        self.first_deployment = self.phases()

    def _decide(self, inputs):
        self.index, known = self.index or WaitingServices(self.view, FaultLog(strict=True)), len(self.history)
        decision = super()._decide(inputs)
        for changes in self.history[known:]:
            self.index.notice(changes)
        for service in self.services():
            waits = requests_wait(self.view, service)
            assert waits == (service.id in self.index.ids)
            self.seen.append(
                WAITING
                if waits
                else SERVED
                if any(takes_traffic_on_all_ports(self.view, one) for one in self.tasks())
                else REFUSED
            )
        return decision

    def phases(self):
        seen, self.seen = self.seen, self.seen[-1:]
        return [phase for phase, _ in groupby(seen)]

    def kill(self):
        self.report(self.running()[0], TaskState.FAILED, error="task: non-zero exit (137)")
        self.wait(30)


@pytest.mark.parametrize("options", [{}, {"nodes": 1, "spec": a_spec(placement=ONE_PER_NODE)}])
def test_clients_wait_from_the_stop_of_the_only_task_until_the_next_serves(options):
    shop = WatchedShop(**options)
    shop.release("v2")
    assert (shop.first_deployment, shop.phases()) == ([REFUSED, SERVED], [SERVED, WAITING, SERVED])


def test_clients_wait_after_each_occasional_crash():
    shop = WatchedShop()
    for _ in range(3):
        shop.kill()
        assert shop.phases() == [SERVED, WAITING, SERVED]


def test_clients_wait_for_the_restart_of_the_old_version_beside_a_failed_release():
    shop = WatchedShop(order=START_FIRST)
    shop.release("sick")
    shop.kill()
    assert shop.phases() == [SERVED, WAITING, SERVED]


def test_clients_of_a_failed_release_are_refused_until_it_is_rolled_back():
    shop = WatchedShop()
    shop.release("sick", rounds=60)
    assert shop.phases() == [SERVED, WAITING, REFUSED]
    shop.command(RollbackService)
    assert shop.phases() == [REFUSED, WAITING, SERVED]


def test_clients_wait_through_an_automatic_rollback():
    shop = WatchedShop(failure_action=FailureAction.ROLLBACK)
    shop.release("sick", rounds=40)
    assert shop.phases() == [SERVED, WAITING, SERVED]


def test_clients_of_a_crash_loop_are_refused():
    shop = WatchedShop(spec=a_spec(restart=RestartPolicy(delay_ns=SECOND)))
    for _ in range(3):
        shop.until(lambda: bool(shop.running()))
        shop.report(shop.running()[0], TaskState.FAILED, error="task: non-zero exit (1)")
    assert shop.phases() == [SERVED, WAITING, SERVED, WAITING, SERVED, REFUSED]


@pytest.mark.parametrize(
    "end", [WatchedShop.kill, lambda shop: shop.command(ScaleService, replicas=0), lambda shop: shop.drain(1)]
)
def test_clients_are_refused_if_no_task_comes_in_time(end):
    shop = WatchedShop(nodes=1, spec=a_spec(restart=RestartPolicy(delay_ns=MINUTE)))
    end(shop)
    shop.wait()
    assert shop.phases()[-1] == REFUSED


def test_service_stops_holding_connections_during_a_release_while_its_requests_still_wait():
    shop = Shop(1, spec=a_spec(ports=(Port(target=80, published=8080),)))
    shop.release("hung", rounds=10)
    mesh = MeshPorts(shop.view)
    assert mesh.message("").waiting == (8080,)

    known = len(shop.history)
    tasks = {task.id for task in shop.tasks()}
    shop.wanted = replace(shop.wanted, holds_connections=False)
    shop.release("hung", rounds=1)
    for changes in shop.history[known:]:
        mesh.notice(changes)
    assert mesh.message("").waiting == ()
    assert requests_wait(shop.view, shop.service())
    assert {task.id for task in shop.tasks()} == tasks

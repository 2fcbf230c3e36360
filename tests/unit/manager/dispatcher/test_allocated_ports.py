"""Tests of automatically allocated published ports in assignments and views."""

from __future__ import annotations

import msgspec
import pytest

from stackd.manager import views
from stackd.spec.stack import Port, UpdateConfig, UpdateOrder
from tests.support.builders.engine import ToyCluster, a_spec, settings
from tests.unit.manager.dispatcher.allocated_ports_support import assignments_of

WEB = Port(target=80)


@pytest.mark.parametrize(("order", "numbers"), [(UpdateOrder.STOP_FIRST, {30_000}), (UpdateOrder.START_FIRST, {0, 30_000})])
def test_start_first_replacement_task_is_not_assigned_the_services_port(order: UpdateOrder, numbers: set[int]) -> None:
    cluster = ToyCluster()
    wanted = settings(update=UpdateConfig(order=order))
    cluster.run(a_spec("v1", ports=(WEB,)), wanted)
    cluster.settle()
    cluster.run(a_spec("v2", ports=(WEB,)), wanted)
    assert {sum(port.published for port in task.ports) for task in assignments_of(cluster)} == numbers


def test_service_view_shows_the_ports_that_its_tasks_received() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(ports=(WEB, Port(target=443, published=8443))), settings(2))
    cluster.settle()
    for task, number in zip(cluster.tasks(), (32_767, 30_000), strict=True):
        given = (msgspec.structs.replace(WEB, published=number),)
        cluster.put(msgspec.structs.replace(cluster.view.status_of(task.id), ports=given))
        assert [port.published for port in views.task_view(cluster.view, task).ports] == [number]
    assert [port.published for port in views.service_view(cluster.view, cluster.service()).ports] == [30_000, 32_767, 8443]

"""A stopping task may finish its requests only while another task of its replica runs."""

import pytest
from msgspec.structs import replace

from stackd.base.time import MINUTE, SECOND
from stackd.engine.slots.routes.request_draining import dependent_finishers
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import UpdateConfig, UpdateOrder
from tests.support.builders.engine import ToyCluster, a_spec, settings
from tests.unit.manager.dispatcher.allocated_ports_support import assignments_of


class SlowStops(ToyCluster):
    """A cluster whose running tasks never finish stopping."""

    def _operate(self, task):
        if task.desired > TaskState.COMPLETE and self.view.status_of(task.id).state is TaskState.RUNNING:
            return None
        return super()._operate(task)


def replaced(order, **fields):
    """Return a cluster in which an update has stopped a task, and that task."""
    cluster = SlowStops()
    wanted = settings(update=UpdateConfig(order=order), finish_time_ns=MINUTE)
    cluster.run(a_spec("v1", **fields), wanted)
    cluster.rounds(10, SECOND)
    (old,) = cluster.running("shop_web")
    cluster.run(a_spec("v2", **fields), wanted)
    cluster.rounds(15, SECOND)
    return cluster, old


def granted(cluster, task):
    (assignment,) = (assignment for assignment in assignments_of(cluster) if assignment.id == task.id)
    assert assignment.desired > TaskState.COMPLETE
    return assignment.finish_time_ns


@pytest.mark.parametrize(("order", "expected"), [(UpdateOrder.START_FIRST, MINUTE), (UpdateOrder.STOP_FIRST, 0)])
def test_only_a_task_that_was_replaced_start_first_may_finish(order, expected):
    assert granted(*replaced(order)) == expected


def test_crash_of_the_successor_ends_the_time_to_finish():
    cluster, old = replaced(UpdateOrder.START_FIRST)
    (new,) = cluster.live()
    cluster.put(replace(cluster.view.status_of(new.id), state=TaskState.FAILED))
    assert [task.id for task in dependent_finishers(cluster.view, new)] == [old.id]
    assert granted(cluster, old) == 0

"""Faults of a task's surroundings, such as its host or its registry, don't count against its service (design/063)."""

import pytest

from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import RestartPolicy, ServiceMode
from tests.support.builders.engine import ToyCluster, a_spec, once, settings


def running(spec=None, wanted=None, **options):
    cluster = ToyCluster(**options)
    cluster.run(spec, wanted)
    cluster.settle()
    return cluster


def reboot(cluster):
    for task in cluster.live():
        cluster.report(task, TaskState.FAILED, is_interrupted=True)


@pytest.mark.parametrize("mode", [ServiceMode.REPLICATED, ServiceMode.GLOBAL])
def test_reboots_neither_use_up_nor_reset_max_attempts(mode):
    cluster = running(a_spec(restart=RestartPolicy(max_attempts=1, delay_ns=0)), settings(mode=mode))
    for _ in range(2):
        for _ in range(2):
            reboot(cluster)
            cluster.until(cluster.running)
        cluster.report(cluster.running()[0], TaskState.FAILED)
        cluster.rounds(5)
    assert cluster.health().health == "failed"


def test_reboot_does_not_repeat_a_task_that_may_never_restart():
    cluster = running(a_spec(restart=once()))
    reboot(cluster)
    assert not cluster.live()

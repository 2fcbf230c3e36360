"""Helpers that `test_broken_releases.py` shares with other tests."""

from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability
from stackd.spec.stack import (
    Placement,
    UpdateConfig,
    UpdateOrder,
)
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, settings

START_FIRST, STOP_FIRST = UpdateOrder.START_FIRST, UpdateOrder.STOP_FIRST
ONE_PER_NODE = Placement(max_per_node=1)


class Shop(ToyCluster):
    """A cluster that runs v1 of one service. Images named `sick*` fail their health check after a second, `hung*` stay in it,
    and `crash*` exit as soon as they run.
    """

    def __init__(self, replicas=3, *, nodes=3, spec=None, extra=None, **update):
        super().__init__(nodes)
        self.spec = spec or a_spec()
        self.wanted = settings(replicas, update=UpdateConfig(monitor_ns=SECOND, **update), **extra or {})
        self.lowest = 0
        self.release("v1")
        self.lowest = len(self.serving())

    def _operate(self, task):
        report, status, image = super()._operate(task), self.view.status_of(task.id), self._image(task)
        if image.startswith(("sick", "hung")) and report is not None and report.state is TaskState.RUNNING:
            if status.state is not TaskState.STARTING:
                return replace(report, state=TaskState.STARTING)
            return self._fault(status, "unhealthy") if image.startswith("sick") and self.now - status.at >= SECOND else None
        if image.startswith("crash") and report is None and status.state is TaskState.RUNNING:
            return self._fault(status, "task: non-zero exit (1)")
        return report

    def wait(self, rounds=20):
        for _ in range(rounds):
            self.round(SECOND // 3)
            self.lowest = min(self.lowest, len(self.serving()))

    def release(self, image, *, rounds=20, **fields):
        self.run(replace(self.spec, container=replace(self.spec.container, image=image), **fields), self.wanted)
        self.wait(rounds)

    def command(self, kind, **fields):
        self.submit(kind(name="shop_web", principal=TEST_USER, **fields))
        self.wait()

    def maintain(self, *numbers):
        for number in numbers:
            self.drain(number)
            self.wait(10)
            self.drain(number, Availability.ACTIVE)
            self.wait(4)

    def serving(self):
        return sorted(image for image in self.images() if image.startswith("v"))

    def progress(self):
        return self.view.rollouts.get(self.service().id).state

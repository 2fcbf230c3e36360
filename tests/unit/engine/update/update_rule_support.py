"""Helpers that `test_update_rule.py` shares with other tests."""

from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import SetStopped, Wake
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import UpdateConfig
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, settings


class Site(ToyCluster):
    """A cluster that runs v1 with the default monitor period. The image `crash-N` exits after N seconds, `hung` never becomes
    ready, and every task takes `stop_seconds` to stop.
    """

    def __init__(self, replicas=3, *, container=None, nodes=2, per_node_mounts=(), **update):
        super().__init__(nodes)
        self.container = container or {}
        self.wanted = settings(replicas, update=UpdateConfig(**update), per_node_mounts=per_node_mounts)
        self.stop_seconds, self._stopping = 0, {}
        self.release("v1")
        self.wait(9)
        self.first = self.live()

    def _operate(self, task):
        report, status, image = super()._operate(task), self.view.status_of(task.id), self._image(task)
        if report is None:
            is_due = image.startswith("crash-") and self.now - status.running_at >= int(image[6:]) * SECOND
            return self._fault(status, "exit 1") if is_due and status.state is TaskState.RUNNING else None
        if report.state is TaskState.SHUTDOWN:
            return report if self.now - self._stopping.setdefault(task.id, self.now) >= self.stop_seconds * SECOND else None
        return replace(report, state=min(report.state, TaskState.STARTING)) if image == "hung" else report

    def release(self, image, **fields):
        spec = a_spec(image, **fields)
        self.run(replace(spec, container=replace(spec.container, **self.container)), self.wanted)

    def wait(self, seconds):
        self.rounds(seconds, SECOND)

    def first_new_task(self):
        self.until(lambda: any(task.rollout for task in self.running()))
        return next(task for task in self.running() if task.rollout)

    def set_health(self, task, *, passes):
        self.put(replace(self.view.status_of(task.id), failed_check="" if passes else "refused"))
        self.submit(Wake(services=(task.service_id,)))

    def set_stopped(self, stopped):
        self.submit(SetStopped(services=("shop_web",), stopped=stopped, principal=TEST_USER))

    @property
    def untouched(self):
        return sum(task in self.live() for task in self.first)

    @property
    def progress(self):
        return self.view.rollouts[self.service().id].state

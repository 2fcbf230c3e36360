"""A toy cluster whose nodes have containers with files, and follow what the leader says about them."""

from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ForceUpdate, SetStopped
from stackd.engine.slots.volumes.container_handover import copy_source_of, held_containers, predecessor_of
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values.layers import DataFolder
from stackd.spec.stack import Mount, MountType, UpdateOrder
from stackd.spec.stack.service import OnFailure
from tests.support.builders.engine import QUICK, TEST_USER, a_spec, settings
from tests.unit.engine.volumes.task_data_support import DataCluster

DATABASE = DataFolder(path="/data", has_database=True, database="/data/shop.db")
UPLOADS = DataFolder(path="/app/uploads", has_uploads=True)
START_FIRST = replace(QUICK, order=UpdateOrder.START_FIRST)
NEVER_READY = "never-ready"


def of_a_file(replicas=1, **fields):
    """Return the settings of a service from a stack file."""
    return settings(replicas, **{"on_failure": OnFailure.KEEP, **fields})


def with_volume(spec, target="/data"):
    mounts = (Mount(type=MountType.VOLUME, source="shop_data", target=target),)
    return replace(spec, container=replace(spec.container, mounts=mounts))


class ContainerCluster(DataCluster):
    """`files` has what the program has written into each task's container, and `copies` the sources of copies by task."""

    def __init__(self, wanted=None, spec=None, nodes=3, **fields):
        self.files = {}
        self.findings = {}
        self.copies = {}
        super().__init__(nodes, **fields)
        self.wanted = wanted or of_a_file()
        self.release(spec or a_spec())

    def _operate(self, task):
        before = self.view.status_of(task.id)
        if before.state is TaskState.STARTING and task.desired is TaskState.RUNNING:
            return None
        status = super()._operate(task)
        if status is None or status.state is not TaskState.RUNNING:
            return status and replace(status, **self.findings.get(task.id, {}))
        if source := copy_source_of(self.view, task):
            self._check_available(source, task)
            self.copies[task.id] = list(self.files[source])
        self.files[task.id] = []
        if predecessor := predecessor_of(self.view, task):
            self._check_available(predecessor, task)
            self.files[task.id] = self.files.pop(predecessor)
            self.findings[task.id] = self.findings.get(predecessor, {})
            status = replace(status, container_from=predecessor, **self.findings[task.id])
        if self._image(task) == NEVER_READY:
            return replace(status, state=TaskState.STARTING, pid=1)
        return status

    def _check_available(self, earlier, task):
        assert earlier in held_containers(self.view, task.node_id)
        assert earlier not in self.view.tasks or is_terminal(self.view.status_of(earlier).state)

    def wait(self):
        self.rounds(20, SECOND)

    def release(self, spec, wanted=None, **fields):
        self.run(spec, wanted or self.wanted, **fields)
        self.wait()

    @property
    def task(self):
        (task,) = self.running()
        return task

    def write(self, line, *folders, task=None, is_reported=True):
        """Write a line, which a scan takes for these folders, or else for other files."""
        task = task or self.task
        self.files[task.id].append(line)
        self.findings[task.id] = {"outside_data": folders, "has_other_files": not folders}
        if is_reported:
            self.report(task, TaskState.RUNNING, **self.findings[task.id])

    def read(self):
        return self.files[self.task.id]

    def kill(self):
        task = self.task
        self.report(task, TaskState.FAILED, exit_code=137, **self.findings.get(task.id, {}))
        self.wait()

    def set_stopped(self, *, stopped):
        self.submit(SetStopped(stopped=stopped, services=("shop_web",), principal=TEST_USER))
        self.wait()

    def restart(self):
        """Run `stackd restart`, and return True if two tasks have run at once."""
        self.submit(ForceUpdate(name="shop_web", principal=TEST_USER))
        counts = []
        for _ in range(30):
            self.round(SECOND)
            counts.append(len(self.running()))
        return max(counts) > 1

    def held(self):
        return [task_id for node in self.view.nodes.values() for task_id in held_containers(self.view, node.id)]

"""Helpers that `test_members.py` shares with other tests."""

from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import (
    HoldCopy,
    Rejected,
    UpdateNode,
)
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability
from stackd.spec.stack import (
    ContainerSpec,
    Dependency,
    DependencyCondition,
    Mount,
    MountType,
    UpdateConfig,
)
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, settings


def with_volume(image, name):
    mount = Mount(type=MountType.VOLUME, source=name, target="/data")
    return replace(a_spec(), container=ContainerSpec(image=image, mounts=(mount,)))


class Database(ToyCluster):
    """Members in one of the forms that a file can have. `fewest` is the lowest number that has served since the start."""

    def __init__(self, form, nodes=3, **options):
        self.form, self.fewest = form, 0
        super().__init__(nodes)
        self.release("v1", **options)
        self.settle()
        self.fewest = len(self.serving())

    def definitions(self, image, replicas=3, **update):
        form, config = self.form, UpdateConfig(monitor_ns=SECOND, **update)
        wanted = settings(update=config, update_group="db" if form in ("plain", "numbered", "chained") else "")
        if form in ("slots", "plain", "old"):
            return [
                (
                    "db",
                    with_volume(image, "data-{{.Task.Slot}}" if form == "slots" else "data"),
                    replace(wanted, replicas=replicas),
                )
            ]
        first = (Dependency(service="db-1", condition=DependencyCondition.HEALTHY),) * (form == "chained")
        return [
            (f"db-{one}", with_volume(image, f"data-{one}"), replace(wanted, depends_on=first * (one > 1))) for one in (1, 2, 3)
        ]

    def release(self, image, **options):
        self.deploy(*self.definitions(image, **options))

    def _decide(self, inputs):
        decision = super()._decide(inputs)
        self.fewest = min(self.fewest, len(self.serving()))
        return decision

    def serving(self):
        live = (task for row in self.services() for task in self.live(row.name) if task.node_id in self.alive)
        return [
            task for task in live if self.state(task) is TaskState.RUNNING and not self.view.status_of(task.id).failed_check
        ]

    def versions(self):
        return sorted(map(self._image, self.serving()))

    def set_drained(self, node, **options):
        return self.submit(UpdateNode(id=f"node{node}", availability=Availability.DRAIN, principal=TEST_USER, **options))

    def hold(self, node, **options):
        copy = self.view.volumes_on(f"node{node}")[0]
        return not isinstance(self.submit(HoldCopy(name=copy.name, node=copy.node_id, **options)), Rejected)

"""Helpers that `test_task_data.py` shares with other tests."""

from msgspec.structs import replace

from stackd.api.agent.volumes import BACKUP_FEATURE
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ReleaseVolume
from stackd.engine.slots.volumes.reported_data import assumed_data
from stackd.engine.state.nodes.features import SPEC_FEATURES
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM
from stackd.manager.views.volumes.data_warnings import data_warnings
from stackd.spec.stack import (
    Lifecycle,
    Mount,
    MountType,
    Placement,
)
from tests.support.builders.engine import ToyCluster
from tests.unit.engine.volumes.volumes_support import a_database, number_of, running_on

FOLDER = Mount(type=MountType.BIND, source="/srv/db/", target="/data")
ANONYMOUS = Mount(type=MountType.VOLUME, target="/data")
NAMED = replace(ANONYMOUS, source="shop_data")
COMPOSE = {"lifecycle": Lifecycle.COMPOSE}


class DataCluster(ToyCluster):
    """Its nodes report their tasks' data. They have a file server at `shared`, and lack the volumes in `lacking`."""

    shared, lacking = frozenset({"/nfs/db"}), ()

    def join(self, number, **fields):
        node_id = super().join(number, **fields)
        self.describe_node(number, features=(*SPEC_FEATURES.values(), BACKUP_FEATURE))
        return node_id

    def _operate(self, task):
        status = super()._operate(task)
        if status is not None and status.state is TaskState.READY:
            return replace(status, data=assumed_data(self.view, task, self.shared), new_volumes=self.lacking)
        return status

    def start(self, mount, wanted=None, image="v1", **fields):
        self.run(a_database(image, mount, **fields), wanted)
        self.rounds(30, SECOND)
        return self

    def lose_home(self):
        self.crash(number_of(home := running_on(self)))
        self.rounds(20, SECOND)
        return home

    def nodes_in_use(self, name="shop_web"):
        return [task.node_id for task in self.live(name) if task.node_id]

    def warnings(self):
        return [one.what for one in data_warnings(self.view)]

    def release(self, to=""):
        (name,) = {copy.name for copy in self.view.volumes.values()}
        assert self.submit(ReleaseVolume(name=name, to=to, principal=SYSTEM)).changed
        self.rounds(20, SECOND)


def on_host(number):
    return Placement(constraints=(f"node.hostname == host{number}",))


def of_postgres(mount):
    return replace(mount, target="/var/lib/postgresql/data")

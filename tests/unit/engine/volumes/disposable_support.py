"""Helpers that `test_disposable.py` shares with other tests."""

from msgspec.structs import replace

from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.data_identity import DataMount
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name
from tests.unit.engine.volumes.task_data_support import ANONYMOUS, FOLDER, DataCluster

LOGS = replace(FOLDER, source="/srv/logs", target="/var/log/nginx")
CACHE = replace(ANONYMOUS, target="/cache")
NAMED_CACHE = replace(CACHE, source="shop_cache")
SOCKET = replace(FOLDER, source="/srv/php.sock", target="/php.sock")


class ImageVolumeCluster(DataCluster):
    """Every image declares a VOLUME at `target`."""

    def __init__(self, nodes, target):
        self.target = target
        super().__init__(nodes)

    def _operate(self, task):
        status = super()._operate(task)
        if status is None or status.state is not TaskState.READY:
            return status
        name = kept_volume_name(task.service_id, "shop_web", task.slot, self.target)
        return replace(status, data=(*status.data, DataMount(name=name, target=self.target)))

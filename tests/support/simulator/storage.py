"""The disk space of simulated hosts. Their containers can be set aside and taken over, but no scan can read their files."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Mapping, Sequence

from stackd.agent.executor.storage import Layer
from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import TaskId
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.values.disks import DiskConsumer
from stackd.spec.stack import TaskSpec
from tests.support.simulator.host import FakeHost


class FakeStorage:
    """Implements `StorageBackend`. A layer's place is its task's ID, and then the name under which it was set aside."""

    def __init__(self, host: FakeHost) -> None:
        self._host = host

    async def remove_layer(self, task_id: TaskId, keep_log: Callable[[], Awaitable[None]]) -> None:
        self._check_engine()
        container = self._host.containers.get(task_id)
        if container is not None and not container.kept_as:
            container.files.clear()

    async def find_layer(self, spec: TaskSpec, status: TaskStatus) -> Layer | None:
        self._check_engine()
        container = self._host.containers.get(status.id)
        return None if container is None else Layer(place=container.kept_as or status.id, overlays=())

    async def set_aside(self, layer: Layer, name: str) -> Layer:
        self._check_engine()
        if layer.place in self._host.kept:
            return layer
        if name not in self._host.kept:
            container = self._host.containers.get(TaskId(layer.place))
            if container is None:
                raise TaskFault("fake.container.missing", f"No such container: {layer.place}")
            assert not container.running, f"the container of {layer.place} is set aside while it runs"
            container.kept_as = name
            self._host.kept[name] = container.files
        return Layer(place=name, overlays=())

    def restore_kept(self, layers: Sequence[Layer]) -> None:
        """Do nothing, because the host knows its containers."""

    async def remove_kept(self, layer: Layer) -> None:
        self._check_engine()
        assert layer.place not in self._host.borrowed.values(), f"the container {layer.place} is deleted while a task has it"
        self._host.kept.pop(layer.place, None)

    async def finish_removals(self, tasks: Container[TaskId]) -> None:
        """Do nothing, because `remove_layer` leaves nothing to finish."""

    async def consumers(self, services: Mapping[TaskId, str]) -> list[DiskConsumer]:
        return []

    def _check_engine(self) -> None:
        if not self._host.engine_up:
            raise TaskFault("fake.engine.away", "the Docker Engine is unavailable", retry=Retry.LATER)

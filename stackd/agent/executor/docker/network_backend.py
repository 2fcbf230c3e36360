"""The Docker executor's implementation of `NetworkBackend`, through which the agent configures cluster networks."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from stackd.agent.executor.docker.attached_containers import AttachedContainers
from stackd.agent.executor.docker.network.overlay import ContainerNetworks
from stackd.base.ids import TaskId
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.values import Attachment
from stackd.net.desired_state import NetworkObservation, NodeNetworks


class DockerNetworkBackend:
    """Applies the manager's network updates to task containers and to standalone containers on cluster networks. Implements
    `NetworkBackend`.
    """

    def __init__(self, containers: ContainerNetworks, attached: AttachedContainers) -> None:
        self._containers = containers
        self._attached = attached

    @property
    def repair_count(self) -> int:
        return self._containers.overlay.repair_count

    def apply(self, message: NodeNetworks) -> None:
        self._containers.apply(message)
        self._attached.apply(message)

    async def wait_applied(self) -> None:
        await self._containers.overlay.wait_applied()

    async def observe(self) -> tuple[NetworkObservation, ...]:
        return await self._containers.overlay.observe()

    def connect_proxy(self, attachments: Sequence[Attachment]) -> Path | None:
        return self._containers.overlay.connect_proxy(attachments)

    def tasks_on_networks(self) -> set[TaskId] | None:
        return self._containers.overlay.tasks_on_networks()

    def set_status_callback(self, report: Callable[[TaskStatus], None]) -> None:
        self._attached.report = report

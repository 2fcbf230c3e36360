"""Cluster networks of the Docker executor, as the agent uses them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from stackd.agent.executor.docker.attached_containers import Guests
from stackd.agent.executor.docker.network.overlay import TaskNetworks
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.values import Attachment
from stackd.net.desired_state import NetworkObservation, NodeNetworks


class DockerNetworkBackend:
    """Applies network updates to task containers and to attached containers. Implements `NetworkBackend`."""

    def __init__(self, containers: TaskNetworks, attached: Guests) -> None:
        self._containers = containers
        self._attached = attached

    @property
    def mended(self) -> int:
        return self._containers.overlay.mended

    def heed(self, message: NodeNetworks) -> None:
        self._containers.heed(message)
        self._attached.heed(message)

    async def settle(self) -> None:
        await self._containers.overlay.settle()

    async def sights(self) -> tuple[NetworkObservation, ...]:
        return await self._containers.overlay.sights()

    def connect_proxy(self, attachments: Sequence[Attachment]) -> Path | None:
        return self._containers.overlay.connect_proxy(attachments)

    def set_status_callback(self, report: Callable[[TaskStatus], None]) -> None:
        self._attached.report = report

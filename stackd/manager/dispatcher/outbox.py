"""The messages that wait for one agent, other than its assignments and routing updates."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator

from stackd.api.agent.images import RetainedImages
from stackd.api.agent.messages import FromManager, LeaseRenewal, NodeConfig, NodeRequest
from stackd.api.agent.volumes import RemoveVolumes


class Outbox:
    """Holds an agent's lease renewal, configuration and requests until its session's sender takes them. `is_down` says whether
    the node is marked as down.
    """

    def __init__(self, is_down: Callable[[], bool]) -> None:
        self._is_down = is_down
        self._due = asyncio.Event()
        self._renewal = 0
        self._config = self._sent_config = NodeConfig()
        self._requests: list[NodeRequest] = []
        self._volumes_to_remove: list[str] = []
        self._retained_images: tuple[str, ...] | None = None

    def wake(self) -> None:
        """Wake the sender, because there may be something to send."""
        self._due.set()

    async def wait(self) -> None:
        """Wait until there may be something new to send."""
        await self._due.wait()
        self._due.clear()

    def put(self, request: NodeRequest) -> None:
        self._requests.append(request)
        self.wake()

    def renew(self, number: int) -> None:
        """Queue the acknowledgement of heartbeat `number`, which covers all earlier heartbeats. An agent that receives no
        acknowledgements eventually stops the tasks that must never run twice.
        """
        self._renewal = number
        self.wake()

    def set_config(self, config: NodeConfig) -> None:
        """Set the node's configuration, and send it to the agent if it changed."""
        self._config = config
        self.wake()

    def mark_config_sent(self, config: NodeConfig) -> None:
        """Record the configuration that the agent gets with `Welcome`."""
        self._config = self._sent_config = config

    def remove_volume(self, name: str) -> None:
        """Add a volume to the next `RemoveVolumes`."""
        self._volumes_to_remove.append(name)
        self.wake()

    def retain_images(self, names: tuple[str, ...]) -> None:
        """Queue the list of images that the agent must keep, if it has changed."""
        if names != self._retained_images:
            self._retained_images = names
            self.put(RetainedImages(names=names))

    def take(self) -> Iterator[FromManager]:
        """Yield and forget the waiting messages. The renewal comes first, because fenced tasks stop if it is late."""
        if number := self._renewal:
            self._renewal = 0
            yield LeaseRenewal(number=number, is_down=self._is_down())
        if self._config != self._sent_config:
            self._sent_config = self._config
            yield self._config
        requests, self._requests = self._requests, []
        yield from requests
        volumes, self._volumes_to_remove = self._volumes_to_remove, []
        if volumes:
            yield RemoveVolumes(names=tuple(volumes))

"""Docker API calls for containers that stackd did not create."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator, Mapping
from concurrent.futures import Future
from typing import Any

from stackd.agent.executor.docker.adoption.records import Restart
from stackd.agent.executor.docker.engine.client import EngineRefused
from stackd.agent.executor.docker.engine.container_config import Body, Joined
from stackd.agent.executor.docker.engine.engine import DockerEngine, Lane
from stackd.base.errors import TaskFault


@contextlib.contextmanager
def in_words() -> Iterator[None]:
    """Convert a Docker API error inside the block to a TaskFault with the same message."""
    try:
        yield
    except EngineRefused as refused:
        raise TaskFault("agent.docker.take_over", refused.words) from refused


class ForeignContainers:
    """Inspects and modifies containers that stackd did not create."""

    def __init__(self, engine: DockerEngine) -> None:
        self._engine = engine

    async def running(self, labels: Mapping[str, str]) -> list[Body]:
        """Return the inspect data of all running containers with these labels."""
        filters = _filters(labels)
        ids = await self.ask(lambda client: [one["Id"] for one in client.containers(filters=filters)])
        found = [await self.inspect(container) for container in ids]
        return [one for one in found if one]

    async def named(self, labels: Mapping[str, str], *, running: bool = False) -> list[str]:
        """Return the names of the containers with these labels. With `running`, skip stopped containers."""
        filters = _filters(labels)
        found = await self.ask(lambda client: client.containers(all=not running, filters=filters))
        return [one["Names"][0].removeprefix("/") for one in found]

    async def inspect(self, container: str) -> Body:
        """Return a container's inspect data, or {} if it doesn't exist."""
        found: Body = await self.found(lambda client: client.inspect_container(container))
        return found

    async def image(self, name: str) -> Body:
        """Return an image's inspect data, or {} if it doesn't exist."""
        found: Body = await self.found(lambda client: client.inspect_image(name))
        return found

    async def change(self, container: str, name: str, restart: Restart) -> None:
        """Set a container's name and restart policy. Idempotent."""
        present = await self.inspect(container)
        await self.ask(lambda client: client.update_container(container, restart_policy=restart))
        if present.get("Name", "").removeprefix("/") != name:
            await self.ask(lambda client: client.rename(container, name))

    async def join(self, container: str, network: Joined) -> None:
        """Connect a container to an additional network, unless it is already connected."""
        try:
            await self.ask(lambda client: client.join_network(network.name, container, network.endpoint))
        except EngineRefused as refused:
            if "already exists" not in refused.words:
                raise

    async def leave(self, container: str, network: str) -> None:
        """Disconnect a container from a network, if it is connected."""
        try:
            await self.ask(lambda client: client.disconnect_container_from_network(container, network))
        except EngineRefused as refused:
            if refused.status not in (403, 404, 500):
                raise

    async def stop(self, container: str) -> None:
        """Stop a container as `docker stop` does. Does nothing if it has exited or doesn't exist."""
        await self.found(lambda client: client.stop(container), Lane.START)

    async def start(self, container: str) -> None:
        await self.found(lambda client: client.start(container), Lane.START)

    async def found(self, operation: Any, lane: Lane = Lane.CONTROL) -> Any:
        """Run a Docker API call and return its result, or {} on HTTP 404."""
        try:
            return await self.ask(operation, lane)
        except EngineRefused as refused:
            if refused.status == 404:
                return {}
            raise

    async def ask(self, operation: Any, lane: Lane = Lane.CONTROL) -> Any:
        call: Future[Any] = self._engine.submit(lane, operation)
        return await asyncio.wrap_future(call)


def _filters(labels: Mapping[str, str]) -> dict[str, list[str]]:
    return {"label": [f"{key}={value}" for key, value in labels.items()]}

"""Docker API calls for containers that stackd did not create."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator, Mapping
from concurrent.futures import Future
from typing import Any

from stackd.agent.executor.docker.adoption.records import DockerRestartPolicy
from stackd.agent.executor.docker.engine.client import DockerApiError
from stackd.agent.executor.docker.engine.container_config import Body, NetworkEndpoint
from stackd.agent.executor.docker.engine.engine import DockerEngine, Lane
from stackd.base.errors import TaskFault


@contextlib.contextmanager
def adoption_errors() -> Iterator[None]:
    """Convert a Docker API error inside the block to a TaskFault with the same message."""
    try:
        yield
    except DockerApiError as error:
        raise TaskFault("agent.docker.take_over", error.message) from error


class ForeignContainers:
    """Inspects and modifies containers that stackd did not create."""

    def __init__(self, engine: DockerEngine) -> None:
        self._engine = engine

    async def running(self, labels: Mapping[str, str]) -> list[Body]:
        """Return the inspect data of all running containers with these labels."""
        filters = _filters(labels)
        ids = await self.call(lambda client: [one["Id"] for one in client.containers(filters=filters)])
        found = [await self.inspect(container) for container in ids]
        return [one for one in found if one]

    async def list_names(self, labels: Mapping[str, str], *, running: bool = False) -> list[str]:
        """Return the names of the containers with these labels. With `running`, skip stopped containers."""
        filters = _filters(labels)
        found = await self.call(lambda client: client.containers(all=not running, filters=filters))
        return [one["Names"][0].removeprefix("/") for one in found]

    async def inspect(self, container: str) -> Body:
        """Return a container's inspect data, or {} if it doesn't exist."""
        found: Body = await self.call_or_empty(lambda client: client.inspect_container(container))
        return found

    async def image(self, name: str) -> Body:
        """Return an image's inspect data, or {} if it doesn't exist."""
        found: Body = await self.call_or_empty(lambda client: client.inspect_image(name))
        return found

    async def reconfigure(self, container: str, name: str, restart: DockerRestartPolicy) -> None:
        """Set a container's name and restart policy. Idempotent."""
        present = await self.inspect(container)
        await self.call(lambda client: client.update_container(container, restart_policy=restart))
        if present.get("Name", "").removeprefix("/") != name:
            await self.call(lambda client: client.rename(container, name))

    async def join(self, container: str, network: NetworkEndpoint) -> None:
        """Connect a container to an additional network, unless it is already connected."""
        try:
            await self.call(lambda client: client.join_network(network.name, container, network.endpoint))
        except DockerApiError as error:
            if "already exists" not in error.message:
                raise

    async def leave(self, container: str, network: str) -> None:
        """Disconnect a container from a network, if it is connected."""
        try:
            await self.call(lambda client: client.disconnect_container_from_network(container, network))
        except DockerApiError as error:
            if error.status not in (403, 404, 500):
                raise

    async def stop(self, container: str) -> None:
        """Stop a container as `docker stop` does. Does nothing if it has exited or doesn't exist."""
        await self.call_or_empty(lambda client: client.stop(container), Lane.START)

    async def start(self, container: str) -> None:
        await self.call_or_empty(lambda client: client.start(container), Lane.START)

    async def call_or_empty(self, operation: Any, lane: Lane = Lane.CONTROL) -> Any:
        """Run a Docker API call and return its result, or {} on HTTP 404."""
        try:
            return await self.call(operation, lane)
        except DockerApiError as error:
            if error.status == 404:
                return {}
            raise

    async def call(self, operation: Any, lane: Lane = Lane.CONTROL) -> Any:
        call: Future[Any] = self._engine.submit(lane, operation)
        return await asyncio.wrap_future(call)


def _filters(labels: Mapping[str, str]) -> dict[str, list[str]]:
    return {"label": [f"{key}={value}" for key, value in labels.items()]}

"""The engine's calls for containers that others have made."""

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
    """Make a fault of the engine's refusal."""
    try:
        yield
    except EngineRefused as refused:
        raise TaskFault("agent.docker.take_over", refused.words) from refused


class ForeignContainers:
    """The engine's calls for containers that others have made."""

    def __init__(self, engine: DockerEngine) -> None:
        self._engine = engine

    async def running(self, labels: Mapping[str, str]) -> list[Body]:
        """Everything about the containers that run with these labels."""
        filters = _filters(labels)
        ids = await self.ask(lambda client: [one["Id"] for one in client.containers(filters=filters)])
        found = [await self.inspect(container) for container in ids]
        return [one for one in found if one]

    async def named(self, labels: Mapping[str, str], *, running: bool = False) -> list[str]:
        """The names of all containers that have these labels, or of those that run."""
        filters = _filters(labels)
        found = await self.ask(lambda client: client.containers(all=not running, filters=filters))
        return [one["Names"][0].removeprefix("/") for one in found]

    async def inspect(self, container: str) -> Body:
        """{} if it is gone."""
        found: Body = await self.found(lambda client: client.inspect_container(container))
        return found

    async def image(self, name: str) -> Body:
        """{} if there is none."""
        found: Body = await self.found(lambda client: client.inspect_image(name))
        return found

    async def change(self, container: str, name: str, restart: Restart) -> None:
        """Give it a name and a restart policy; fine if it has them."""
        present = await self.inspect(container)
        await self.ask(lambda client: client.update_container(container, restart_policy=restart))
        if present.get("Name", "").removeprefix("/") != name:
            await self.ask(lambda client: client.rename(container, name))

    async def join(self, container: str, network: Joined) -> None:
        """Beside the networks that it is in; fine if it is in this one."""
        try:
            await self.ask(lambda client: client.join_network(network.name, container, network.endpoint))
        except EngineRefused as refused:
            if "already exists" not in refused.words:
                raise

    async def leave(self, container: str, network: str) -> None:
        """Fine if it isn't there."""
        try:
            await self.ask(lambda client: client.disconnect_container_from_network(container, network))
        except EngineRefused as refused:
            if refused.status not in (403, 404, 500):
                raise

    async def stop(self, container: str) -> None:
        """Ask it to end, as `docker stop` does; fine if it has ended or is gone."""
        await self.found(lambda client: client.stop(container), Lane.START)

    async def start(self, container: str) -> None:
        await self.found(lambda client: client.start(container), Lane.START)

    async def found(self, operation: Any, lane: Lane = Lane.CONTROL) -> Any:
        """What the engine answers, {} if it has no such thing."""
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

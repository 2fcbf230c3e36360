"""Gives a task a stopped container that was set aside, in place of a new one (`Controller.take_over`)."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker.container import TaskContainer
from stackd.agent.executor.docker.engine.client import DockerApiClient, DockerApiError
from stackd.agent.executor.docker.engine.container_config import Body, NetworkEndpoint
from stackd.agent.executor.docker.engine.engine import Lane
from stackd.agent.executor.docker.engine.errors import translate_errors
from stackd.agent.executor.docker.engine.records import ContainerInfo, parse_container
from stackd.agent.executor.docker.handovers import Handover
from stackd.agent.executor.docker.host import DockerHost
from stackd.agent.executor.docker.network.etc_files import forget_resolv_conf
from stackd.agent.executor.log_files import LogFiles, LogFormat
from stackd.base.errors import Retry, TaskFault
from stackd.base.time import Instant
from stackd.engine.state.networks.properties import PREDEFINED


class ContainerReuse:
    """The steps by which one task takes over a container. Each may be repeated."""

    def __init__(self, host: DockerHost, context: TaskContext, container: TaskContainer) -> None:
        self._host = host
        self._context = context
        self._container = container

    async def take_over(self, container_id: str) -> str:
        """Return "" once the container is the task's, or else why it can't be. Raises TaskFault or OSError."""
        task = self._context.assignment
        try:
            found: Body = await self._container.call(
                self._host.engine.submit, Lane.CONTROL, lambda client: stop_if_running(client, container_id)
            )
        except DockerApiError as error:
            if error.status != 404:
                raise TaskFault("agent.docker.inspect", error.message, retry=Retry.LATER) from error
            self._host.handovers.forget(task.id)
            return "it no longer exists"
        if not await self._has_its_network(found):
            self._host.handovers.forget(task.id)
            return f"it can only share the network of an earlier container of {self._context.spec.network_of}"
        container = parse_container(found)
        if container.has_start_gate:
            forget_resolv_conf(container)
        earlier = self._container.handover
        handover = Handover(
            container=container_id,
            creator=container.task_id,
            owner=task.id,
            kept_name=found["Name"].removeprefix("/") if earlier is None else earlier.kept_name,
            last_start=container.started_at,
            log_since=Instant(0) if _delete_log(container) else container.finished_at,
            networks=tuple(attachment.network for attachment in self._context.spec.networks),
        )
        self._host.handovers.put(handover)
        self._host.adoption.store.pass_on(container_id, task.id)
        self._host.watch.forget(container_id)
        self._host.networks.register(self._context)
        self._container.id = container_id
        if found["Name"] != f"/{task.name}":
            with translate_errors("agent.docker.create"):
                await self._container.call(
                    self._host.engine.submit, Lane.CONTROL, lambda client: client.rename(container_id, task.name)
                )
        return ""

    async def give_back(self, handover: Handover) -> None:
        """Leave a container as the task has found it: not even running at its start gate, and without the task's name."""

        def retire(client: DockerApiClient) -> None:
            found = client.inspect_container(handover.container)
            if found["State"]["Running"]:
                client.stop(handover.container, timeout=0)
            if found["Name"] != f"/{handover.kept_name}":
                client.rename(handover.container, handover.kept_name)

        try:
            await self._container.call(self._host.engine.submit, Lane.CONTROL, retire)
        except DockerApiError as error:
            if error.status != 404:
                raise TaskFault("agent.docker.remove", error.message) from error
        self._host.adoption.store.set_aside(handover.container)

    async def _has_its_network(self, found: Body) -> bool:
        """Return False if a container is tied to another container's network namespace than the one that the task shares."""
        if not self._context.spec.network_of:
            return True
        owner = await TaskContainer(self._host, self._context.assignment.network_task).find()
        return owner is None or bool(found["HostConfig"]["NetworkMode"] == f"container:{owner.id}")

    async def rejoin(self, container: ContainerInfo, endpoints: Sequence[NetworkEndpoint]) -> None:
        """Connect a stopped container to its Docker networks anew. They may have been created again meanwhile."""

        def reconnect(client: DockerApiClient, network: NetworkEndpoint) -> None:
            if network.name in container.networks:
                client.disconnect_container_from_network(container.id, network.name, force=True)
            client.join_network(network.name, container.id, network.endpoint)

        for network in endpoints:
            if network.name not in PREDEFINED and not self._context.spec.network_of:
                with translate_errors("agent.docker.network"):
                    await self._container.call(self._host.engine.submit, Lane.CREATE, partial(reconnect, network=network))


def stop_if_running(client: DockerApiClient, container_id: str) -> Body:
    """Return the inspect data of a container that should have ended. Stop it first if a user has started it."""
    found: Body = client.inspect_container(container_id)
    if found["State"]["Running"]:
        client.stop(container_id)
        found = client.inspect_container(container_id)
    return found


def _delete_log(container: ContainerInfo) -> bool:
    """Delete a stopped container's log files, and return False if they are out of reach.

    The archive has hard links to them, so Docker must write the next run's lines to a new file.
    """
    if not os.access(os.path.dirname(container.json_log), os.W_OK):
        return False
    with suppress(OSError):
        for path in LogFiles(Path(container.json_log), LogFormat.JSON).newest_first():
            path.unlink()
        return True
    return False

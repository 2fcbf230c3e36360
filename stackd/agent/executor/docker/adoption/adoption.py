"""Adopts containers that were started by Compose, or by a swarm that the Docker Engine has left.

If a container matches a new task's spec, the task adopts it without a restart. Otherwise the task's own container is created in
advance and started as soon as the old one has stopped. Both can be undone. Only containers that the user offered with `apply
--in-place` are touched. Containers of an active swarm are handled by `swarm_migration`.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker.adoption.compare import differences
from stackd.agent.executor.docker.adoption.foreign_containers import ForeignContainers, adoption_errors
from stackd.agent.executor.docker.adoption.records import (
    AdoptedContainer,
    AdoptionStore,
    ContainerOffer,
    DockerRestartPolicy,
    ReplacedContainer,
)
from stackd.agent.executor.docker.adoption.swarm_services import SERVICE_NAME, STACK, TASK_NAME, SwarmServices
from stackd.agent.executor.docker.engine.container_config import DATA_LABEL, STACK_LABEL, Body, NetworkEndpoint, create_body
from stackd.agent.executor.templates import expand_templates
from stackd.base.ids import TaskId
from stackd.engine.state.values import NodeDescription

PROJECT = "com.docker.compose.project"
SERVICE = "com.docker.compose.service"
NUMBER = "com.docker.compose.container-number"
ONE_OFF = "com.docker.compose.oneoff"

_NO_RESTART: DockerRestartPolicy = {"Name": "no"}
"""The Docker restart policy of adopted containers: none, because the cluster decides about restarts."""


_FIXED_NETWORKS = ("host", "none")
"""Networks that a container can only get when it is created."""


@dataclass(frozen=True, slots=True)
class ContainerMatch:
    """A running Compose or Swarm container, compared with the stackd task that would adopt it (keep it running as its own) or
    replace it.

    `service` is the full service name. `slot` is that task's slot, or None if no task needs the container. `differences` lists
    the stack file keys that differ; if there are none, the container is adopted.
    """

    service: str
    slot: int | None
    container: str
    name: str
    started_at: str
    differences: tuple[str, ...] = ()

    @property
    def is_equal(self) -> bool:
        return not self.differences


class Adoption:
    """Takes over containers that Compose or Swarm started: a new task keeps such a container running if it matches the task's
    spec, and otherwise replaces it.
    """

    def __init__(self, containers: ForeignContainers, store: AdoptionStore, data_id: str) -> None:
        self.store = store
        self._containers = containers
        self._swarm = SwarmServices(containers)
        self._data_id = data_id
        self._lock = asyncio.Lock()

    async def compare(self, tasks: Sequence[TaskContext], node: NodeDescription) -> tuple[ContainerMatch, ...]:
        """Compare a stack's running Compose or Swarm containers with the stackd tasks that would take them over. Raises
        TaskFault.
        """
        known = self.store.containers
        stack = tasks[0].assignment.stack if tasks else ""
        found: list[ContainerMatch] = []
        with adoption_errors():
            composed = await self._containers.running({PROJECT: stack, ONE_OFF: "False"})
            swarmed = await self._swarm.containers({STACK: stack})
            if swarmed and (await self._swarm.membership()).node:
                swarmed = []
            running = sorted((one for one in (*composed, *swarmed) if one["Id"] not in known), key=_replica_number)
            for service in dict.fromkeys(task.assignment.service for task in tasks):
                own = [task for task in tasks if task.assignment.service == service]
                candidates = [one for one in running if _service(one, stack) == service]
                found += await self._matches(own, candidates, node)
        return tuple(found)

    async def _matches(
        self, tasks: Sequence[TaskContext], containers: Iterable[Body], node: NodeDescription
    ) -> list[ContainerMatch]:
        """Assign a service's existing Compose or Swarm containers to task slots. Containers that match the spec get slots
        first, so that as many as possible keep running.
        """
        body = create_body(expand_templates(tasks[0], node), self._data_id, ())
        found = [
            ContainerMatch(
                service=tasks[0].assignment.service,
                slot=None,
                container=one["Id"],
                name=one["Name"].removeprefix("/"),
                started_at=one["State"]["StartedAt"],
                differences=await self._differences(tasks[0], body, one),
            )
            for one in containers
        ]
        found.sort(key=lambda match: not match.is_equal)
        slots = (task.assignment.slot for task in tasks)
        return [replace(match, slot=next(slots, None)) for match in found]

    async def _differences(self, task: TaskContext, body: Body, container: Body) -> tuple[str, ...]:
        """Return the stack file keys in which an existing Compose or Swarm `container` differs from the one that the create
        request `body` describes for the task.

        Configs and secrets always differ, because only stackd's own containers mount stackd's files.
        """
        image = await self._containers.image(body["Image"])
        spec = task.spec.container
        files = (("configs", spec.configs), ("secrets", spec.secrets))
        return (*differences(body, container, image), *(key for key, refs in files if refs))

    def offer(self, matches: Iterable[ContainerMatch]) -> None:
        """Record that the next task in each match's slot may take over the matched Compose or Swarm container. This replaces
        all earlier such records.
        """
        now = time.time()
        slots = {_slot(one.service, one.slot): one.container for one in matches if one.slot is not None}
        self.store.offer({slot: ContainerOffer(container=container, at=now) for slot, container in slots.items()})

    # Used by task controllers

    def applies_to(self, task: TaskContext) -> bool:
        """Return True if the task has taken over a container that Compose or Swarm started, or one is reserved for the task's
        slot.
        """
        slot = _slot(task.assignment.service, task.assignment.slot)
        return self.store.adopted_by(task.id) is not None or self.store.offered(slot) is not None

    async def adopt(self, task: TaskContext, body: Body, joined: Sequence[NetworkEndpoint]) -> str:
        """Take over the running Compose or Swarm container that is reserved for this task, and return its ID. Return "" if the
        task needs a new container. Raises TaskFault.
        """
        with adoption_errors():
            async with self._lock:
                adopted = self.store.adopted_by(task.id) or await self._choose(task, body)
            if adopted is None:
                return ""
            await self._containers.reconfigure(adopted.container, task.assignment.name, _NO_RESTART)
            for network in (one for one in joined if one.name not in _FIXED_NETWORKS):
                await self._containers.join(adopted.container, network)
        return adopted.container

    async def _choose(self, task: TaskContext, body: Body) -> AdoptedContainer | None:
        """Decide whether the task keeps the Compose or Swarm container that is reserved for it (if the specs match) or replaces
        it, and save the decision. Return the record if it is kept.
        """
        assignment = task.assignment
        slot = _slot(assignment.service, assignment.slot)
        offered = self.store.offered(slot)
        found = await self._containers.inspect(offered.container) if offered else {}
        if offered is None or not found or not found["State"]["Running"]:
            return None
        original = {
            "task": task.id,
            "stack": assignment.stack,
            "container": offered.container,
            "name": found["Name"].removeprefix("/"),
            "restart": _restart(found),
        }
        if await self._differences(task, body, found):
            self.store.record_replaced(slot, ReplacedContainer(**original))
            return None
        adopted = AdoptedContainer(**original, networks=tuple(attachment.network for attachment in task.spec.networks))
        self.store.record_adopted(slot, adopted)
        return adopted

    async def stop_replaced(self, task: TaskId) -> None:
        """Stop the Compose or Swarm container that the task replaces, but don't remove it, so that a rollback can restart it.
        Raises TaskFault.
        """
        replaced = self.store.replaced_by(task)
        if replaced is None:
            return
        with adoption_errors():
            present = await self._containers.inspect(replaced.container)
            if present and present["State"]["Running"]:
                await self._containers.reconfigure(replaced.container, replaced.name, _NO_RESTART)
                await self._containers.stop(replaced.container)

    def network_users(self) -> Mapping[str, set[TaskId]]:
        """Map each cluster network to its tasks whose containers were taken over from Compose or Swarm. Those containers lack
        the label that normally lists their networks.
        """
        found: dict[str, set[TaskId]] = {}
        for adopted in self.store.adopted:
            for network in adopted.networks:
                found.setdefault(network, set()).add(adopted.task)
        return found

    # Rollback

    async def release_container(self, task: TaskContext, engine_name: Callable[[str], str]) -> None:
        """Undo the takeover of a Compose or Swarm container: restore its name, restart policy and networks, without stopping
        it. Raises TaskFault.

        `engine_name` maps a cluster network's name to its name in Docker.
        """
        adopted = self.store.adopted_by(task.id)
        if adopted is None:
            return
        with adoption_errors():
            for network in adopted.networks:
                await self._containers.leave(adopted.container, engine_name(network))
            if await self._containers.inspect(adopted.container):
                await self._containers.reconfigure(adopted.container, adopted.name, adopted.restart)
        self.store.forget(adopted.container)

    async def remaining_containers(self, stack: str) -> tuple[str, ...]:
        """Return the names of the containers that still belong to the stack's tasks, whether stackd created them or took them
        over from Compose or Swarm.
        """
        adopted = [one.name for one in self.store.adopted if one.stack == stack]
        with adoption_errors():
            own = await self._containers.list_names({DATA_LABEL: self._data_id, STACK_LABEL: stack})
        return (*adopted, *own)

    async def restart_replaced(self, stack: str) -> tuple[str, ...]:
        """Restart the Compose or Swarm containers that the stack's tasks had replaced, as part of a rollback, and return their
        names. The tasks must be gone.
        """
        restored = []
        for replaced in self.store.replaced(stack):
            with adoption_errors():
                if await self._containers.inspect(replaced.container):
                    await self._containers.reconfigure(replaced.container, replaced.name, replaced.restart)
                    await self._containers.start(replaced.container)
                    restored.append(replaced.name)
            self.store.forget(replaced.container)
        return tuple(restored)


def _slot(service: str, slot: int) -> str:
    return f"{service}.{slot}"


def _service(container: Body, stack: str) -> str:
    """Return the full name of the service that a Compose or Swarm container belongs to."""
    labels = container["Config"]["Labels"]
    return str(labels.get(SERVICE_NAME) or f"{stack}_{labels.get(SERVICE)}")


def _replica_number(container: Body) -> int:
    """Return the container's replica number within its service, or 0 if it has none."""
    labels = container["Config"]["Labels"]
    text = labels.get(NUMBER) or labels.get(TASK_NAME, "").removeprefix(f"{labels.get(SERVICE_NAME)}.").partition(".")[0]
    return int(text) if text.isdecimal() else 0


def _restart(container: Body) -> DockerRestartPolicy:
    policy = container["HostConfig"].get("RestartPolicy") or {}
    return {"Name": policy.get("Name") or "no", "MaximumRetryCount": policy.get("MaximumRetryCount") or 0}

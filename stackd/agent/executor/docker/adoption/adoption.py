"""Takes over containers that Compose runs, or a swarm that the engine has left: where one does what a new task would, the task
gets it as it is. While there is a swarm, it decides about its containers (`moves`).

Where it does something else, the task's own container is made ahead, and starts the moment the old one has ended. Both can be
given back. Only what was offered by a person (`apply --in-place`) is ever touched.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker.adoption.compare import differences
from stackd.agent.executor.docker.adoption.foreign_containers import ForeignContainers, in_words
from stackd.agent.executor.docker.adoption.records import Ledger, Offer, Replaced, Restart, Taken
from stackd.agent.executor.docker.adoption.swarm_services import SERVICE_NAME, STACK, TASK_NAME, SwarmServices
from stackd.agent.executor.docker.engine.container_config import DATA_LABEL, STACK_LABEL, Body, Joined, create_body
from stackd.agent.executor.templates import expanded
from stackd.base.ids import TaskId
from stackd.engine.state.values import NodeDescription

PROJECT = "com.docker.compose.project"
SERVICE = "com.docker.compose.service"
NUMBER = "com.docker.compose.container-number"
ONE_OFF = "com.docker.compose.oneoff"

_CLUSTERS: Restart = {"Name": "no"}
"""Restarts are the cluster's affair."""


_FIXED_NETWORKS = ("host", "none")
"""A container has them from the start, or never."""


@dataclass(frozen=True, slots=True)
class Match:
    """A container that runs, and what becomes of it. `service` is the full name, `slot` that of the task which gets the
    container or its place; None if no task needs it. `differences` are keys of a stack file; with none it is taken over."""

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
    """What an executor's controllers ask before they create, start, stop and remove containers."""

    def __init__(self, containers: ForeignContainers, ledger: Ledger, data_id: str) -> None:
        self.ledger = ledger
        self._containers = containers
        self._swarm = SwarmServices(containers)
        self._data_id = data_id
        self._turn = asyncio.Lock()

    async def compare(self, tasks: Sequence[TaskContext], node: NodeDescription) -> tuple[Match, ...]:
        """What would become of the containers that run for the services of `tasks`, all of one stack. Raises TaskFault."""
        known = self.ledger.containers
        stack = tasks[0].assignment.stack if tasks else ""
        found: list[Match] = []
        with in_words():
            composed = await self._containers.running({PROJECT: stack, ONE_OFF: "False"})
            swarmed = await self._swarm.containers({STACK: stack})
            if swarmed and (await self._swarm.standing()).node:
                swarmed = []
            running = sorted((one for one in (*composed, *swarmed) if one["Id"] not in known), key=_place)
            for service in dict.fromkeys(task.assignment.service for task in tasks):
                own = [task for task in tasks if task.assignment.service == service]
                theirs = [one for one in running if _service(one, stack) == service]
                found += await self._matches(own, theirs, node)
        return tuple(found)

    async def _matches(self, tasks: Sequence[TaskContext], containers: Iterable[Body], node: NodeDescription) -> list[Match]:
        """Those that are equal come first, so that as many as possible go on."""
        body = create_body(expanded(tasks[0], node), self._data_id, ())
        found = [
            Match(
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
        """Configs and secrets of ours are files of ours, which no other container has."""
        image = await self._containers.image(body["Image"])
        spec = task.spec.container
        files = (("configs", spec.configs), ("secrets", spec.secrets))
        return (*differences(body, container, image), *(key for key, refs in files if refs))

    def offer(self, matches: Iterable[Match]) -> None:
        """Let the next tasks in these slots have these containers, and no others that were offered before."""
        now = time.time()
        slots = {_slot(one.service, one.slot): one.container for one in matches if one.slot is not None}
        self.ledger.offer({slot: Offer(container=container, at=now) for slot, container in slots.items()})

    # What controllers ask

    def concerns(self, task: TaskContext) -> bool:
        """Whether there is a container that the task has, or that is offered for its slot."""
        slot = _slot(task.assignment.service, task.assignment.slot)
        return self.ledger.of_task(task.id) is not None or self.ledger.offered(slot) is not None

    async def claim(self, task: TaskContext, body: Body, joined: Sequence[Joined]) -> str:
        """The id of the container that the task takes over; "" if it has to have one of its own. Raises TaskFault."""
        with in_words():
            async with self._turn:
                taken = self.ledger.of_task(task.id) or await self._choose(task, body)
            if taken is None:
                return ""
            await self._containers.change(taken.container, task.assignment.name, _CLUSTERS)
            for network in (one for one in joined if one.name not in _FIXED_NETWORKS):
                await self._containers.join(taken.container, network)
        return taken.container

    async def _choose(self, task: TaskContext, body: Body) -> Taken | None:
        """Take the container that was offered for the task's slot, if it is equal also now; else note that the task takes its
        place."""
        assignment = task.assignment
        slot = _slot(assignment.service, assignment.slot)
        offered = self.ledger.offered(slot)
        found = await self._containers.inspect(offered.container) if offered else {}
        if offered is None or not found or not found["State"]["Running"]:
            return None
        was = {
            "task": task.id,
            "stack": assignment.stack,
            "container": offered.container,
            "name": found["Name"].removeprefix("/"),
            "restart": _restart(found),
        }
        if await self._differences(task, body, found):
            self.ledger.replace(slot, Replaced(**was))
            return None
        taken = Taken(**was, networks=tuple(attachment.network for attachment in task.spec.networks))
        self.ledger.take(slot, taken)
        return taken

    async def make_way(self, task: TaskId) -> None:
        """End the container whose place the task takes. It stays, stopped, for the way back. Raises TaskFault."""
        replaced = self.ledger.replaced_by(task)
        if replaced is None:
            return
        with in_words():
            present = await self._containers.inspect(replaced.container)
            if present and present["State"]["Running"]:
                await self._containers.change(replaced.container, replaced.name, _CLUSTERS)
                await self._containers.stop(replaced.container)

    def users(self) -> Mapping[str, set[TaskId]]:
        """Which networks of the cluster are used by containers that have no label for it."""
        found: dict[str, set[TaskId]] = {}
        for taken in self.ledger.taken:
            for network in taken.networks:
                found.setdefault(network, set()).add(taken.task)
        return found

    # The way back

    async def give_back(self, task: TaskContext, engine_name: Callable[[str], str]) -> None:
        """Make the task's container what it was; `engine_name` says what the engine calls a network of ours. Its processes go
        on. Raises TaskFault."""
        taken = self.ledger.of_task(task.id)
        if taken is None:
            return
        with in_words():
            for network in taken.networks:
                await self._containers.leave(taken.container, engine_name(network))
            if await self._containers.inspect(taken.container):
                await self._containers.change(taken.container, taken.name, taken.restart)
        self.ledger.forget(taken.container)

    async def waiting(self, stack: str) -> tuple[str, ...]:
        """The names of the containers that are tasks of the stack still: taken over, or made for it."""
        taken = [one.name for one in self.ledger.taken if one.stack == stack]
        with in_words():
            own = await self._containers.named({DATA_LABEL: self._data_id, STACK_LABEL: stack})
        return (*taken, *own)

    async def restore(self, stack: str) -> tuple[str, ...]:
        """Start what tasks of the stack have replaced, now that these are gone; the names."""
        restored = []
        for replaced in self.ledger.replaced(stack):
            with in_words():
                if await self._containers.inspect(replaced.container):
                    await self._containers.change(replaced.container, replaced.name, replaced.restart)
                    await self._containers.start(replaced.container)
                    restored.append(replaced.name)
            self.ledger.forget(replaced.container)
        return tuple(restored)


def _slot(service: str, slot: int) -> str:
    return f"{service}.{slot}"


def _service(container: Body, stack: str) -> str:
    """The full name of the service that it runs for."""
    labels = container["Config"]["Labels"]
    return str(labels.get(SERVICE_NAME) or f"{stack}_{labels.get(SERVICE)}")


def _place(container: Body) -> int:
    """Its number among those of its service."""
    labels = container["Config"]["Labels"]
    text = labels.get(NUMBER) or labels.get(TASK_NAME, "").removeprefix(f"{labels.get(SERVICE_NAME)}.").partition(".")[0]
    return int(text) if text.isdecimal() else 0


def _restart(container: Body) -> Restart:
    policy = container["HostConfig"].get("RestartPolicy") or {}
    return {"Name": policy.get("Name") or "no", "MaximumRetryCount": policy.get("MaximumRetryCount") or 0}

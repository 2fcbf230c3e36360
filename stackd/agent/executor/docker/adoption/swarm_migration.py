"""This node's part in migrating stacks from Docker Swarm to stackd and back (see `api.control.swarm_migration`).

Migration state is kept in a small file, so it survives a daemon restart. Swarm's containers are never touched directly: Swarm
stops its own tasks when their service is scaled down.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from stackd.agent.executor.docker.adoption.foreign_containers import ForeignContainers, in_words
from stackd.agent.executor.docker.adoption.swarm_services import SERVICE_NAME, STACK, TASK_NAME, SwarmServices, labels_of
from stackd.agent.executor.docker.engine.container_config import DATA_LABEL, STACK_LABEL, Body
from stackd.agent.executor.docker.engine.events import ContainerWatch
from stackd.agent.executor.docker.network.shared_ports import Front, Listening, until_left
from stackd.agent.executor.network.listeners import until_listening
from stackd.api.control.swarm_migration import SwarmRequest, SwarmServiceView, SwarmTaskView, SwarmView
from stackd.base.errors import Retry, TaskFault
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

WAIT_SECONDS = 600.0
"""Timeout for Swarm's tasks to stop, after which a waiting task reports an error. The migration command normally stops them."""

_NAMELESS = 64
"""Length of the generated name of an anonymous volume."""


class Move(msgspec.Struct, frozen=True, kw_only=True):
    """A service that this node is taking over from Swarm, or has taken over."""

    stack: str
    at: float
    listening: Listening


class Moves:
    """Runs migration steps on this node, and coordinates stackd's tasks with the Swarm tasks that they replace."""

    def __init__(self, containers: ForeignContainers, watch: ContainerWatch, front: Front, path: Path, data_id: str) -> None:
        self._containers = containers
        self._swarm = SwarmServices(containers)
        self._watch = watch
        self._front = front
        self._path = path
        self._data_id = data_id
        self._moves = msgspec.json.decode(path.read_bytes(), type=dict[str, Move]) if path.exists() else {}
        front.listening_of = self.listening_of

    def listening_of(self, service: str) -> Listening:
        """Return the ports on which the relay listens for a service: its own, alternate ones, or both."""
        move = self._moves.get(service)
        return move.listening if move is not None else Listening.OWN

    def is_redirected(self, service: str) -> bool:
        return self.listening_of(service) is not Listening.OWN

    async def take_step(self, asked: SwarmRequest) -> SwarmView:
        """Run one migration step and return the resulting state. Raises TaskFault with Docker's error message."""
        with in_words():
            match asked.step:
                case "take":
                    chosen = {one: Listening.ASIDE if one in asked.beside else Listening.OWN for one in asked.services}
                    self._note(asked.stacks, chosen)
                case "silence":
                    for service in asked.services:
                        await self._swarm.silence(service)
                case "wake":
                    for service in asked.services:
                        await self._swarm.wake(service)
                case "pin":
                    for service in asked.services:
                        await self._swarm.pin(service, asked.host)
                case "drain":
                    await self._see_off(asked)
                case "greet":
                    pids = await self._pids(asked.services)
                    await asyncio.gather(*(until_listening(pid, further=frozenset(asked.ports)) for pid in pids))
                case "settle" | "yield":
                    await self._lead(asked.services, Listening.BOTH if asked.step == "settle" else Listening.ASIDE)
                case "forget":
                    self._write({name: move for name, move in self._moves.items() if move.stack not in asked.stacks})
                case _:
                    pass  # this step only reports the state
            return await self._look(asked.stacks)

    async def make_way(self, service: str) -> None:
        """Wait until Swarm runs no local task of the service, unless the two may run side by side.

        This keeps two tasks from writing to the same data. Raises TaskFault on timeout.
        """
        move = self._moves.get(service)
        if move is None or move.listening is not Listening.OWN:
            return
        with in_words():
            while running := await self._swarm.containers({SERVICE_NAME: service}):
                try:
                    async with asyncio.timeout(max(0.0, move.at + WAIT_SECONDS - time.time())):
                        await self._until_ended(running[0]["Id"])
                except TimeoutError:
                    message = f"Swarm still runs {service} on this host; run `docker service scale {service}=0` to stop it"
                    raise TaskFault("agent.docker.swarm", message, retry=Retry.LATER) from None

    async def _until_ended(self, container: str) -> None:
        """Wait until a container has stopped. Docker responds to inspect only after its cleanup, so the ports are free by
        then.
        """
        watched = self._watch.track(container)
        try:
            while True:
                change = watched.next_change()
                found = await self._containers.inspect(container)
                if not found or not found["State"]["Running"]:
                    return
                await change.wait()
        finally:
            self._watch.forget(container)

    async def _see_off(self, asked: SwarmRequest) -> None:
        """Wait for open connections to Swarm's containers to finish. New connections already go to stackd's tasks."""
        pids, ports = await self._pids(asked.services), frozenset(asked.ports)
        await asyncio.gather(
            *(until_left(pid, ports, asked.seconds) for pid in pids if os.access(f"/proc/{pid}/net/tcp", os.R_OK))
        )

    async def _pids(self, services: Iterable[str]) -> list[int]:
        """Return the main PID of each local Swarm container of these services."""
        found = [one for service in services for one in await self._swarm.containers({SERVICE_NAME: service})]
        return [int(one["State"]["Pid"]) for one in found]

    async def _lead(self, services: Iterable[str], listening: Listening) -> None:
        changed = {one: move for one in services if (move := self._moves.get(one)) and move.listening is not Listening.OWN}
        for service, move in changed.items():
            self._write(self._moves | {service: msgspec.structs.replace(move, listening=listening)})
            try:
                await self._front.move(service)
            except TaskFault:
                self._write(self._moves | {service: move})
                raise

    async def _look(self, stacks: Sequence[str]) -> SwarmView:
        standing = await self._swarm.standing()
        tasks: list[SwarmTaskView] = []
        services: list[SwarmServiceView] = []
        own: list[str] = []
        present: list[str] = []
        for stack in stacks:
            labels = {DATA_LABEL: self._data_id, STACK_LABEL: stack}
            own += await self._containers.named(labels)
            present += await self._containers.named(labels, running=True)
            if standing.node:
                tasks += [_task(one) for one in await self._swarm.containers({STACK: stack})]
            if standing.manages:
                services += await self._swarm.services(stack)
        return SwarmView(
            swarm_node=standing.node,
            swarm_host=standing.host,
            manages=standing.manages,
            leads_ports=self._front.leads_past_others,
            tasks=tuple(sorted(tasks, key=lambda one: (one.service, one.slot))),
            services=tuple(sorted(services, key=lambda one: one.name)),
            beside=tuple(
                one for one, move in self._moves.items() if move.stack in stacks and move.listening is not Listening.OWN
            ),
            own=tuple(sorted(own)),
            running=tuple(sorted(present)),
        )

    def _note(self, stacks: Sequence[str], chosen: dict[str, Listening]) -> None:
        """Record the services as migrating. A service that already holds its own ports keeps them."""
        moves = dict(self._moves)
        for service, listening in chosen.items():
            stack = max((one for one in stacks if service.startswith(f"{one}_")), key=len, default="")
            known = self._moves.get(service)
            if known is not None and known.listening is Listening.BOTH and listening is Listening.ASIDE:
                listening = Listening.BOTH
            moves[service] = Move(stack=stack, at=time.time(), listening=listening)
        self._write(moves)

    def _write(self, moves: dict[str, Move]) -> None:
        write_atomic(self._path, msgspec.json.encode(moves), durable=True)
        self._moves = moves


def _task(container: Body) -> SwarmTaskView:
    labels = labels_of(container)
    service = labels[SERVICE_NAME]
    slot = labels.get(TASK_NAME, "").removeprefix(f"{service}.").partition(".")[0]
    mounts = (mount for mount in container.get("Mounts") or () if mount["Type"] == "volume")
    return SwarmTaskView(
        service=service,
        slot=int(slot) if slot.isdecimal() else 0,
        container_id=container["Id"],
        name=container["Name"].removeprefix("/"),
        started_at=container["State"]["StartedAt"],
        volumes=tuple(sorted(mount["Name"] for mount in mounts if len(mount["Name"]) != _NAMELESS)),
    )

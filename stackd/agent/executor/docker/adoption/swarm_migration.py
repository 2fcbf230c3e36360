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

from stackd.agent.executor.docker.adoption.foreign_containers import ForeignContainers, adoption_errors
from stackd.agent.executor.docker.adoption.swarm_services import SERVICE_NAME, STACK, TASK_NAME, SwarmServices, labels_of
from stackd.agent.executor.docker.engine.container_config import DATA_LABEL, STACK_LABEL, Body
from stackd.agent.executor.docker.engine.events import ContainerWatch
from stackd.agent.executor.docker.network.shared_ports import ListenMode, SharedPorts, wait_drained
from stackd.agent.executor.network.listeners import wait_listening
from stackd.api.control.swarm_migration import SwarmRequest, SwarmServiceView, SwarmTaskView, SwarmView
from stackd.base.errors import Retry, TaskFault
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

WAIT_SECONDS = 600.0
"""Timeout for Swarm's tasks to stop, after which a waiting task reports an error. The migration command normally stops them."""

_ANONYMOUS_VOLUME_NAME_LENGTH = 64
"""Length of the generated name of an anonymous volume."""


class ServiceMigration(msgspec.Struct, frozen=True, kw_only=True):
    """A service that this node is taking over from Swarm, or has taken over."""

    stack: str
    at: float
    listening: ListenMode


class SwarmMigration:
    """Moves services from Docker Swarm to stackd on this node, and makes stackd's tasks wait for the Swarm tasks that they
    replace.
    """

    def __init__(
        self, containers: ForeignContainers, watch: ContainerWatch, ports: SharedPorts, path: Path, data_id: str
    ) -> None:
        self._containers = containers
        self._swarm = SwarmServices(containers)
        self._watch = watch
        self._ports = ports
        self._path = path
        self._data_id = data_id
        self._migrations = msgspec.json.decode(path.read_bytes(), type=dict[str, ServiceMigration]) if path.exists() else {}
        ports.listen_mode = self.listen_mode

    def listen_mode(self, service: str) -> ListenMode:
        """Return where stackd listens for a service that may be migrating from Swarm: on its published ports, on alternate
        ports while Swarm has those bound, or on both.
        """
        migration = self._migrations.get(service)
        return migration.listening if migration is not None else ListenMode.OWN

    def is_redirected(self, service: str) -> bool:
        return self.listen_mode(service) is not ListenMode.OWN

    async def run_step(self, request: SwarmRequest) -> SwarmView:
        """Perform one action of a migration from Swarm, such as scaling down a Swarm service, and return the resulting state.
        Raises TaskFault with Docker's error message.
        """
        with adoption_errors():
            match request.step:
                case "take":
                    chosen = {one: ListenMode.ASIDE if one in request.beside else ListenMode.OWN for one in request.services}
                    self._record(request.stacks, chosen)
                case "silence":
                    for service in request.services:
                        await self._swarm.scale_down(service)
                case "wake":
                    for service in request.services:
                        await self._swarm.scale_up(service)
                case "pin":
                    for service in request.services:
                        await self._swarm.pin(service, request.host)
                case "drain":
                    await self._drain(request)
                case "greet":
                    pids = await self._pids(request.services)
                    await asyncio.gather(*(wait_listening(pid, extra_ports=frozenset(request.ports)) for pid in pids))
                case "settle" | "yield":
                    await self._set_listen_mode(
                        request.services, ListenMode.BOTH if request.step == "settle" else ListenMode.ASIDE
                    )
                case "forget":
                    self._write(
                        {
                            name: migration
                            for name, migration in self._migrations.items()
                            if migration.stack not in request.stacks
                        }
                    )
                case _:
                    pass  # this step only reports the state
            return await self._view(request.stacks)

    async def wait_for_swarm_tasks(self, service: str) -> None:
        """Wait until Docker Swarm runs no task of a migrating service on this host, unless Swarm's and stackd's tasks may run
        side by side.

        This keeps two tasks from writing to the same data. Raises TaskFault on timeout.
        """
        migration = self._migrations.get(service)
        if migration is None or migration.listening is not ListenMode.OWN:
            return
        with adoption_errors():
            while running := await self._swarm.containers({SERVICE_NAME: service}):
                try:
                    async with asyncio.timeout(max(0.0, migration.at + WAIT_SECONDS - time.time())):
                        await self._wait_stopped(running[0]["Id"])
                except TimeoutError:
                    message = f"Swarm still runs {service} on this host; run `docker service scale {service}=0` to stop it"
                    raise TaskFault("agent.docker.swarm", message, retry=Retry.LATER) from None

    async def _wait_stopped(self, container: str) -> None:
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

    async def _drain(self, request: SwarmRequest) -> None:
        """Wait for open connections to Swarm's containers to finish. New connections already go to stackd's tasks."""
        pids, ports = await self._pids(request.services), frozenset(request.ports)
        await asyncio.gather(
            *(wait_drained(pid, ports, request.seconds) for pid in pids if os.access(f"/proc/{pid}/net/tcp", os.R_OK))
        )

    async def _pids(self, services: Iterable[str]) -> list[int]:
        """Return the main PID of each local Swarm container of these services."""
        found = [one for service in services for one in await self._swarm.containers({SERVICE_NAME: service})]
        return [int(one["State"]["Pid"]) for one in found]

    async def _set_listen_mode(self, services: Iterable[str], mode: ListenMode) -> None:
        changed = {
            one: migration
            for one in services
            if (migration := self._migrations.get(one)) and migration.listening is not ListenMode.OWN
        }
        for service, migration in changed.items():
            self._write(self._migrations | {service: msgspec.structs.replace(migration, listening=mode)})
            try:
                await self._ports.apply_listen_mode(service)
            except TaskFault:
                self._write(self._migrations | {service: migration})
                raise

    async def _view(self, stacks: Sequence[str]) -> SwarmView:
        membership = await self._swarm.membership()
        tasks: list[SwarmTaskView] = []
        services: list[SwarmServiceView] = []
        own: list[str] = []
        present: list[str] = []
        for stack in stacks:
            labels = {DATA_LABEL: self._data_id, STACK_LABEL: stack}
            own += await self._containers.list_names(labels)
            present += await self._containers.list_names(labels, running=True)
            if membership.node:
                tasks += [_task(one) for one in await self._swarm.containers({STACK: stack})]
            if membership.manages:
                services += await self._swarm.services(stack)
        return SwarmView(
            swarm_node=membership.node,
            swarm_host=membership.host,
            manages=membership.manages,
            leads_ports=self._ports.can_redirect,
            tasks=tuple(sorted(tasks, key=lambda one: (one.service, one.slot))),
            services=tuple(sorted(services, key=lambda one: one.name)),
            beside=tuple(
                one
                for one, migration in self._migrations.items()
                if migration.stack in stacks and migration.listening is not ListenMode.OWN
            ),
            own=tuple(sorted(own)),
            running=tuple(sorted(present)),
        )

    def _record(self, stacks: Sequence[str], chosen: dict[str, ListenMode]) -> None:
        """Record the services in `chosen` as migrating from Swarm, each with the ports that stackd listens on (published,
        alternate or both). A service that has already taken over its published ports keeps them.
        """
        migrations = dict(self._migrations)
        for service, mode in chosen.items():
            stack = max((one for one in stacks if service.startswith(f"{one}_")), key=len, default="")
            known = self._migrations.get(service)
            if known is not None and known.listening is ListenMode.BOTH and mode is ListenMode.ASIDE:
                mode = ListenMode.BOTH
            migrations[service] = ServiceMigration(stack=stack, at=time.time(), listening=mode)
        self._write(migrations)

    def _write(self, migrations: dict[str, ServiceMigration]) -> None:
        write_atomic(self._path, msgspec.json.encode(migrations), durable=True)
        self._migrations = migrations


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
        volumes=tuple(sorted(mount["Name"] for mount in mounts if len(mount["Name"]) != _ANONYMOUS_VOLUME_NAME_LENGTH)),
    )

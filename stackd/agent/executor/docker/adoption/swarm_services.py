"""Access to Docker Swarm through the local Docker Engine: its task containers and, on a Swarm manager, its services.

Swarm restarts stopped containers, so a migrating service is scaled to zero instead. The service is kept for a rollback, with
its former replica count in a label, so that any Swarm manager can restore it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from stackd.agent.executor.docker.adoption.foreign_containers import ForeignContainers
from stackd.agent.executor.docker.engine.client import DockerApiError
from stackd.agent.executor.docker.engine.container_config import TASK_LABEL, Body
from stackd.api.control.swarm_migration import SwarmServiceView
from stackd.spec.docker.swarm import Mode, Replicated, ServiceSpec, Task
from stackd.takeover.swarm_types import Service, decode_response

STACK = "com.docker.stack.namespace"
SERVICE_ID = "com.docker.swarm.service.id"
SERVICE_NAME = "com.docker.swarm.service.name"
TASK_NAME = "com.docker.swarm.task.name"

SAVED_REPLICAS_LABEL = "stackd.replicas"
"""The label in which a scaled-down Swarm service keeps its former number of tasks."""

_NO_NODE_CONSTRAINT = "node.id == taken-over-by-stackd"
"""A placement constraint that matches no node. It stops a global service, which can't be scaled."""

_ATTEMPTS = 5
"""Number of attempts for a service update. Swarm also writes to its services, and rejects updates based on an old version."""


@dataclass(frozen=True, slots=True)
class SwarmMembership:
    """The Docker Engine's Swarm node ID and host name ("" outside a swarm), and whether it is a Swarm manager."""

    node: str = ""
    host: str = ""
    manages: bool = False


class SwarmServices:
    """Queries and updates Swarm services through the local Docker Engine."""

    def __init__(self, containers: ForeignContainers) -> None:
        self._containers = containers

    async def containers(self, labels: Mapping[str, str]) -> list[Body]:
        """Return the running Swarm task containers with these labels, even if the Docker Engine has left that swarm."""
        found = await self._containers.running(labels)
        return [one for one in found if SERVICE_ID in labels_of(one) and TASK_LABEL not in labels_of(one)]

    async def membership(self) -> SwarmMembership:
        info = await self._containers.call(lambda client: client.info())
        swarm = info.get("Swarm") or {}
        if swarm.get("LocalNodeState", "inactive") == "inactive":
            return SwarmMembership()
        return SwarmMembership(
            str(swarm.get("NodeID", "")), str(info.get("Name", "")), manages=bool(swarm.get("ControlAvailable"))
        )

    async def services(self, stack: str) -> list[SwarmServiceView]:
        """Return the Swarm services of a stack. Works only on a Swarm manager."""
        filters = {"label": f"{STACK}={stack}"}
        found = await self._containers.call(lambda client: client.services(filters=filters))
        tasks = await self._containers.call(lambda client: client.tasks(filters={**filters, "desired-state": "running"}))
        services = decode_response(found, list[Service])
        return [_service(one.spec, [task for task in tasks if task["ServiceID"] == one.id]) for one in services]

    async def scale_down(self, service: str) -> None:
        """Scale a Swarm service to zero tasks. Does nothing if it has none or doesn't exist."""

        def scaled_down(spec: ServiceSpec, tasks: int) -> Body:
            if SAVED_REPLICAS_LABEL in spec.labels:
                return {}
            wanted = _wanted_tasks(spec, tasks)
            saved = {"labels": {**spec.labels, SAVED_REPLICAS_LABEL: str(wanted)}}
            if spec.mode.global_:
                return saved | _set_constraints(spec, *_constraints(spec), _NO_NODE_CONSTRAINT)
            return saved | _set_replicas(0) if wanted else {}

        await self._change(service, scaled_down)

    async def pin(self, service: str, host: str) -> None:
        """Constrain a Swarm service that was scaled down for a migration to the node `host`, so that a rollback starts it where
        its volumes are. Swarm doesn't track volumes.
        """
        constraint = f"node.hostname == {host}"

        def pinned(spec: ServiceSpec, _tasks: int) -> Body:
            constraints = _constraints(spec)
            is_due = SAVED_REPLICAS_LABEL in spec.labels and not spec.mode.global_ and constraint not in constraints
            return _set_constraints(spec, *constraints, constraint) if is_due else {}

        await self._change(service, pinned)

    async def scale_up(self, service: str) -> None:
        """Restore the tasks of a Swarm service that was scaled down for a migration to stackd. Does nothing if it wasn't scaled
        down or doesn't exist.
        """

        def restored(spec: ServiceSpec, _tasks: int) -> Body:
            labels = dict(spec.labels)
            if SAVED_REPLICAS_LABEL not in labels:
                return {}
            replicas = labels.pop(SAVED_REPLICAS_LABEL)
            if spec.mode.global_:
                left = [one for one in _constraints(spec) if one != _NO_NODE_CONSTRAINT]
                return {"labels": labels} | _set_constraints(spec, *left)
            return {"labels": labels} | _set_replicas(int(replicas or 1))

        await self._change(service, restored)

    async def _change(self, service: str, change: Callable[[ServiceSpec, int], Body]) -> None:
        """Update a service, retrying on version conflicts. `change` receives its spec and task count, and returns the
        changes.
        """

        def update(client: Any) -> None:
            found = client.inspect_service(service)
            tasks = client.tasks(filters={"service": service, "desired-state": "running"})
            if changes := change(decode_response(found, Service).spec, len(tasks)):
                client.update_service(service, found["Version"]["Index"], fetch_current_spec=True, **changes)

        for left in reversed(range(_ATTEMPTS)):
            try:
                await self._containers.call_or_empty(update)
                return
            except DockerApiError as error:
                if not left or "out of sequence" not in error.message:
                    raise


def labels_of(container: Body) -> Mapping[str, str]:
    found: Mapping[str, str] = container["Config"].get("Labels") or {}
    return found


def _service(spec: ServiceSpec, tasks: list[Body]) -> SwarmServiceView:
    """Summarize a Swarm service's task count, nodes and ports. If it was scaled down for a migration, `wanted` is its former
    number of tasks.
    """
    before = spec.labels.get(SAVED_REPLICAS_LABEL)
    running = [task for task in tasks if task["Status"]["State"] == "running"]
    return SwarmServiceView(
        name=spec.name,
        wanted=_wanted_tasks(spec, len(tasks)) if before is None else int(before),
        nodes=tuple(str(task.get("NodeID", "")) for task in running),
        ports=tuple(sorted({port.target_port for port in spec.endpoint_spec.ports if port.protocol == "tcp"})),
        silent=before is not None,
    )


def _wanted_tasks(spec: ServiceSpec, present: int) -> int:
    """Return a service's replicas, the `present` number of tasks if it is global, or 0 if it is a job."""
    if spec.mode.replicated:
        return spec.mode.replicated.replicas or 0
    return present if spec.mode.global_ else 0


def _constraints(spec: ServiceSpec) -> tuple[str, ...]:
    return spec.task_template.placement.constraints


def _set_constraints(spec: ServiceSpec, *constraints: str) -> Body:
    return {"task_template": Task(placement=replace(spec.task_template.placement, constraints=constraints)).to_json()}


def _set_replicas(count: int) -> Body:
    return {"mode": Mode(Replicated(count)).to_json()}

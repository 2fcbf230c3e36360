"""Standalone containers that the user has attached to cluster networks with `stackd network attach`.

The manager sends the list of containers and their addresses, and Docker reports their state. A restarted container is
reconnected. The agent reports whether each container is running or removed, and repeats the report until the manager's list
agrees.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress

from stackd.agent.executor.docker.adoption.foreign_containers import ForeignContainers
from stackd.agent.executor.docker.engine.client import DockerApiError
from stackd.agent.executor.docker.engine.container_config import TASK_LABEL, Body
from stackd.agent.executor.docker.engine.records import ContainerEvent, ContainerInfo, parse_container
from stackd.agent.executor.docker.network.overlay import ContainerNetworks
from stackd.base.errors import NotFound, Refused, TaskFault, Unavailable
from stackd.base.ids import NetworkId, TaskId
from stackd.base.time import Instant
from stackd.engine.state.model import AttachedContainer
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.net.desired_state import NodeNetworks

log = logging.getLogger(__name__)

RETRY_SECONDS = 3.0
"""Delay before connecting a standalone container to a cluster network is retried, or its status is reported to the manager
again.
"""

JOIN_SECONDS = 15.0
"""Timeout for `stackd network attach` to wait for the container's interface."""

CLOSE_SECONDS = 5.0

_WATCHED = ("start", "die", "destroy")


class AttachedContainers:
    """Keeps standalone Docker containers connected to the cluster networks they were attached to. Use only from the event
    loop.
    """

    def __init__(self, containers: ForeignContainers, networks: ContainerNetworks) -> None:
        self.report: Callable[[TaskStatus], None] = lambda _status: None
        self._containers = containers
        self._networks = networks
        self._desired: dict[TaskId, AttachedContainer] = {}
        self._queue: dict[TaskId, None] = {}
        self._faults: dict[TaskId, TaskFault] = {}
        self._wakeup = asyncio.Event()
        self._reconciled = asyncio.Condition()
        self._loop_task: asyncio.Task[None] | None = None

    def open(self) -> None:
        self._loop_task = asyncio.get_running_loop().create_task(self._reconcile_loop(), name="guests")

    async def close(self) -> None:
        """Finish connecting and disconnecting standalone containers, then stop following their state. The containers stay on
        their networks.
        """
        if self._loop_task is None:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_SECONDS), self._reconciled:
                await self._reconciled.wait_for(lambda: not self._queue)
        self._loop_task.cancel()
        await asyncio.wait([self._loop_task])

    def apply(self, message: NodeNetworks) -> None:
        """Apply the manager's list of the standalone containers that are attached to cluster networks."""
        if message.guests is not None:
            before, self._desired = self._desired, {attached.id: attached for attached in message.guests}
            self._enqueue((*before, *self._desired, *self._networks.attached_containers()))

    def event(self, event: ContainerEvent) -> None:
        """Update a standalone container's cluster network connections after Docker reports that it started, exited or was
        removed.
        """
        if event.action in _WATCHED and event.container_id in self._desired:
            self._enqueue([TaskId(event.container_id)])

    def reconcile_all(self) -> None:
        """Queue a check of the network connections of every standalone container on a cluster network, for example after a
        reconnect to Docker.
        """
        self._enqueue(self._desired)

    # Used by `stackd network attach`

    async def find(self, name: str) -> tuple[TaskId, str]:
        """Look up a standalone container that is to be attached to a cluster network, and return its ID and name. Raises
        NotFound, Refused or Unavailable.
        """
        try:
            found = await self._containers.inspect(name)
        except (DockerApiError, TaskFault) as error:
            raise Unavailable("network.attach.engine", f"cannot inspect container {name}: {error}") from error
        if not found:
            hint = "run this command on the container's node; `docker ps` lists a node's containers"
            raise NotFound("network.container.unknown", f'no container named "{name}" on this node', hint=hint)
        if refusal := attach_refusal(found):
            raise Refused("network.attach.refused", refusal[0], hint=refusal[1] or None)
        return TaskId(found["Id"]), found["Name"].removeprefix("/")

    async def wait_connected(self, id: TaskId, network: NetworkId) -> None:
        """Wait until the container has an interface on `network`. Raises Refused on failure, and Unavailable on timeout."""
        try:
            async with asyncio.timeout(JOIN_SECONDS), self._reconciled:
                await self._reconciled.wait_for(lambda: id in self._faults or self._networks.is_connected(id, network))
        except TimeoutError:
            text = "the container has an address, but its network interface is not ready yet"
            raise Unavailable("network.attach.slow", text, hint="the node keeps retrying; check its log for errors") from None
        if fault := self._faults.get(id):
            raise Refused(fault.code, fault.message, hint=fault.hint)

    # Reconciliation

    def _enqueue(self, ids: Iterable[TaskId]) -> None:
        self._queue |= dict.fromkeys(ids)
        self._wakeup.set()

    async def _reconcile_loop(self) -> None:
        while True:
            await self._wakeup.wait()
            self._wakeup.clear()
            for id in list(self._queue):
                try:
                    is_done = await self._reconcile(id)
                except (TaskFault, DockerApiError) as error:
                    is_done = False
                    log.info("failed to attach a container: container=%s reason=%s", id, error)
                except Exception:
                    is_done = False
                    log.exception("failed to attach a container: container=%s", id)
                del self._queue[id]
                if not is_done:
                    asyncio.get_running_loop().call_later(RETRY_SECONDS, self._enqueue, [id])
            async with self._reconciled:
                self._reconciled.notify_all()

    async def _reconcile(self, id: TaskId) -> bool:
        """Connect a standalone container to its cluster networks, or disconnect it, as needed. Return True if the manager
        already knows its current state.
        """
        found = await self._containers.inspect(id)
        container = parse_container(found) if found else None
        attached = self._desired.get(id)
        if attached is None or container is None or not container.pid:
            self._faults.pop(id, None)
            await self._networks.detach(id, container)
        else:
            try:
                await self._networks.attach(attached, container)
                self._faults.pop(id, None)
            except TaskFault as fault:
                self._faults[id] = fault
                raise
        return attached is None or self._report_state(attached, container)

    def _report_state(self, attached: AttachedContainer, container: ContainerInfo | None) -> bool:
        """Tell the manager whether a standalone container is running, stopped or removed. Return True if the manager already
        knew, so that nothing was sent.
        """
        runs = container is not None and bool(container.pid)
        if container is not None and runs is attached.runs:
            return True
        state = TaskState.REMOVE if container is None else TaskState.RUNNING if runs else TaskState.COMPLETE
        self.report(TaskStatus(id=attached.id, state=state, at=Instant(0)))
        return False


def attach_refusal(found: Body) -> tuple[str, str] | None:
    """Return a message and a hint if the container with the inspect data `found` can't be attached, else None."""
    name, mode = found["Name"].removeprefix("/"), str((found.get("HostConfig") or {}).get("NetworkMode", ""))
    if TASK_LABEL in ((found.get("Config") or {}).get("Labels") or {}):
        return f"{name} is a task of the cluster", "set its networks in the stack file"
    if not found["State"]["Running"]:
        return f"container {name} has stopped", f"docker start {name}"
    if mode == "host":
        return f"container {name} uses the host's network", "run it without `--network host`"
    if mode.startswith("container:"):
        return f"container {name} shares another container's network", "attach the container that owns the network"
    return None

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
from stackd.agent.executor.docker.engine.client import EngineRefused
from stackd.agent.executor.docker.engine.container_config import TASK_LABEL, Body
from stackd.agent.executor.docker.engine.records import Container, ContainerEvent, container_of
from stackd.agent.executor.docker.network.overlay import TaskNetworks
from stackd.base.errors import NotFound, Refused, TaskFault, Unavailable
from stackd.base.ids import NetworkId, TaskId
from stackd.base.time import Instant
from stackd.engine.state.model import AttachedContainer
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.taskstate import TaskState
from stackd.net.desired_state import NodeNetworks

log = logging.getLogger(__name__)

RETRY_SECONDS = 3.0
"""Delay before a failed attachment is retried, or an unacknowledged status is reported again."""

JOIN_SECONDS = 15.0
"""Timeout for `stackd network attach` to wait for the container's interface."""

CLOSE_SECONDS = 5.0

_WATCHED = ("start", "die", "destroy")


class Guests:
    """The attached containers of one Docker Engine. Not thread-safe: use it only from the event loop."""

    def __init__(self, containers: ForeignContainers, networks: TaskNetworks) -> None:
        self.report: Callable[[TaskStatus], None] = lambda _status: None
        self._containers = containers
        self._networks = networks
        self._wanted: dict[TaskId, AttachedContainer] = {}
        self._due: dict[TaskId, None] = {}
        self._faults: dict[TaskId, TaskFault] = {}
        self._is_due = asyncio.Event()
        self._looked = asyncio.Condition()
        self._keeping: asyncio.Task[None] | None = None

    def open(self) -> None:
        self._keeping = asyncio.get_running_loop().create_task(self._keep(), name="guests")

    async def close(self) -> None:
        """Finish pending work and stop reconciling. The containers stay on their networks."""
        if self._keeping is None:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_SECONDS), self._looked:
                await self._looked.wait_for(lambda: not self._due)
        self._keeping.cancel()
        await asyncio.wait([self._keeping])

    def heed(self, message: NodeNetworks) -> None:
        """Apply the manager's list of attached containers."""
        if message.guests is not None:
            before, self._wanted = self._wanted, {guest.id: guest for guest in message.guests}
            self._look_at((*before, *self._wanted, *self._networks.guests()))

    def event(self, event: ContainerEvent) -> None:
        """Reconcile an attached container after Docker reports that it started, exited or was removed."""
        if event.action in _WATCHED and event.container_id in self._wanted:
            self._look_at([TaskId(event.container_id)])

    def look_at_all(self) -> None:
        """Reconcile all attached containers, for example after a reconnect to Docker."""
        self._look_at(self._wanted)

    # Used by `stackd network attach`

    async def find(self, name: str) -> tuple[TaskId, str]:
        """Return the ID and name of a container that can be attached. Raises NotFound, Refused or Unavailable."""
        try:
            found = await self._containers.inspect(name)
        except (EngineRefused, TaskFault) as error:
            raise Unavailable("network.attach.engine", f"cannot inspect container {name}: {error}") from error
        if not found:
            hint = "run this command on the container's node; `docker ps` lists a node's containers"
            raise NotFound("network.container.unknown", f'no container named "{name}" on this node', hint=hint)
        if why := why_not(found):
            raise Refused("network.attach.refused", why[0], hint=why[1] or None)
        return TaskId(found["Id"]), found["Name"].removeprefix("/")

    async def wait_until_on(self, id: TaskId, network: NetworkId) -> None:
        """Wait until the container has an interface on `network`. Raises Refused on failure, and Unavailable on timeout."""
        try:
            async with asyncio.timeout(JOIN_SECONDS), self._looked:
                await self._looked.wait_for(lambda: id in self._faults or self._networks.has_on(id, network))
        except TimeoutError:
            text = "the container has an address, but its network interface is not ready yet"
            raise Unavailable("network.attach.slow", text, hint="the node keeps retrying; check its log for errors") from None
        if fault := self._faults.get(id):
            raise Refused(fault.code, fault.message, hint=fault.hint)

    # Reconciliation

    def _look_at(self, ids: Iterable[TaskId]) -> None:
        self._due |= dict.fromkeys(ids)
        self._is_due.set()

    async def _keep(self) -> None:
        while True:
            await self._is_due.wait()
            self._is_due.clear()
            for id in list(self._due):
                try:
                    is_done = await self._see_to(id)
                except (TaskFault, EngineRefused) as error:
                    is_done = False
                    log.info("failed to attach a container: container=%s reason=%s", id, error)
                except Exception:
                    is_done = False
                    log.exception("failed to attach a container: container=%s", id)
                del self._due[id]
                if not is_done:
                    asyncio.get_running_loop().call_later(RETRY_SECONDS, self._look_at, [id])
            async with self._looked:
                self._looked.notify_all()

    async def _see_to(self, id: TaskId) -> bool:
        """Connect or disconnect one container as needed. Return True if the manager's view of it is up to date."""
        found = await self._containers.inspect(id)
        container = container_of(found) if found else None
        guest = self._wanted.get(id)
        if guest is None or container is None or not container.pid:
            self._faults.pop(id, None)
            await self._networks.let_go(id, container)
        else:
            try:
                await self._networks.take_in(guest, container)
                self._faults.pop(id, None)
            except TaskFault as fault:
                self._faults[id] = fault
                raise
        return guest is None or self._say(guest, container)

    def _say(self, guest: AttachedContainer, container: Container | None) -> bool:
        """Report the container's state if the manager's view is out of date. Return True if no report was needed."""
        runs = container is not None and bool(container.pid)
        if container is not None and runs is guest.runs:
            return True
        state = TaskState.REMOVE if container is None else TaskState.RUNNING if runs else TaskState.COMPLETE
        self.report(TaskStatus(id=guest.id, state=state, at=Instant(0)))
        return False


def why_not(found: Body) -> tuple[str, str] | None:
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

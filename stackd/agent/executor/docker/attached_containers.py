"""Containers of others on the cluster's networks, because somebody has attached them (`stackd network attach`).

Managers say which, and with which addresses. What they are now, the engine says: one that starts again is put on its networks
again, and managers hear whether it runs or is gone. They are told again until they say the same.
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
from stackd.engine.state.model import Guest
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.taskstate import TaskState
from stackd.net.desired_state import NodeNetworks

log = logging.getLogger(__name__)

AGAIN_SECONDS = 3.0
"""After this, what has failed is tried again, and what managers haven't taken in is said again."""

JOIN_SECONDS = 15.0
"""How long somebody who attaches a container waits for its interface."""

CLOSE_SECONDS = 5.0

_WATCHED = ("start", "die", "destroy")


class Guests:
    """Those of one engine. For use in the loop only."""

    def __init__(self, containers: ForeignContainers, networks: TaskNetworks) -> None:
        self.report: Callable[[TaskStatus], None] = lambda _status: None
        self._containers = containers
        self._networks = networks
        self._wanted: dict[TaskId, Guest] = {}
        self._due: dict[TaskId, None] = {}
        self._faults: dict[TaskId, TaskFault] = {}
        self._is_due = asyncio.Event()
        self._looked = asyncio.Condition()
        self._keeping: asyncio.Task[None] | None = None

    def open(self) -> None:
        self._keeping = asyncio.get_running_loop().create_task(self._keep(), name="guests")

    async def close(self) -> None:
        """Finish what is due. The containers keep what they have."""
        if self._keeping is None:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_SECONDS), self._looked:
                await self._looked.wait_for(lambda: not self._due)
        self._keeping.cancel()
        await asyncio.wait([self._keeping])

    def heed(self, message: NodeNetworks) -> None:
        """A manager says which there are."""
        if message.guests is not None:
            before, self._wanted = self._wanted, {guest.id: guest for guest in message.guests}
            self._look_at((*before, *self._wanted, *self._networks.guests()))

    def event(self, event: ContainerEvent) -> None:
        """Something has happened to a container of the engine."""
        if event.action in _WATCHED and event.container_id in self._wanted:
            self._look_at([TaskId(event.container_id)])

    def look_at_all(self) -> None:
        """The engine was away."""
        self._look_at(self._wanted)

    # For whoever attaches one

    async def find(self, name: str) -> tuple[TaskId, str]:
        """Id and name of a container that can be attached. Raises NotFound, Refused and Unavailable."""
        try:
            found = await self._containers.inspect(name)
        except (EngineRefused, TaskFault) as error:
            raise Unavailable("network.attach.engine", f"Docker doesn't say what {name} is: {error}") from error
        if not found:
            hint = "type this on the node where it runs; `docker ps` lists those of a node"
            raise NotFound("network.container.unknown", f'no container of this node is called "{name}"', hint=hint)
        if why := why_not(found):
            raise Refused("network.attach.refused", why[0], hint=why[1] or None)
        return TaskId(found["Id"]), found["Name"].removeprefix("/")

    async def wait_until_on(self, id: TaskId, network: NetworkId) -> None:
        """Return once the container has its interface. Raises Refused if it can't have one, Unavailable if that takes long."""
        try:
            async with asyncio.timeout(JOIN_SECONDS), self._looked:
                await self._looked.wait_for(lambda: id in self._faults or self._networks.has_on(id, network))
        except TimeoutError:
            text = "the container has its address, but not yet its interface"
            raise Unavailable("network.attach.slow", text, hint="it gets it as soon as the node can; see its log") from None
        if fault := self._faults.get(id):
            raise Refused(fault.code, fault.message, hint=fault.hint)

    # What is done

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
                    log.info("a container is not on its networks: container=%s reason=%s", id, error)
                except Exception:
                    is_done = False
                    log.exception("a container is not on its networks: container=%s", id)
                del self._due[id]
                if not is_done:
                    asyncio.get_running_loop().call_later(AGAIN_SECONDS, self._look_at, [id])
            async with self._looked:
                self._looked.notify_all()

    async def _see_to(self, id: TaskId) -> bool:
        """Bring one container to what it is to be; whether managers know all of it."""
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

    def _say(self, guest: Guest, container: Container | None) -> bool:
        """Tell managers what has become of it, unless they know."""
        runs = container is not None and bool(container.pid)
        if container is not None and runs is guest.runs:
            return True
        state = TaskState.REMOVE if container is None else TaskState.RUNNING if runs else TaskState.COMPLETE
        self.report(TaskStatus(id=guest.id, state=state, at=Instant(0)))
        return False


def why_not(found: Body) -> tuple[str, str] | None:
    """Why a container can't be attached, and what to do; None if it can. `found` is what the engine says of it."""
    name, mode = found["Name"].removeprefix("/"), str((found.get("HostConfig") or {}).get("NetworkMode", ""))
    if TASK_LABEL in ((found.get("Config") or {}).get("Labels") or {}):
        return f"{name} is a task of the cluster", "its stack file says which networks it joins"
    if not found["State"]["Running"]:
        return f"the container {name} has stopped", f"docker start {name}"
    if mode == "host":
        return f"the container {name} has the network of its host", "run it without `--network host`"
    if mode.startswith("container:"):
        return f"the container {name} has the network of another one", "attach that one"
    return None

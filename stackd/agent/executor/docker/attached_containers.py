"""Standalone containers that the user has attached to cluster networks, with `stackd network attach` or a Docker client.

The manager sends the list of containers and their addresses, and Docker reports their state. A restarted container is
reconnected. The agent reports whether each container is running or removed, and repeats the report until the manager's list
agrees.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Collection, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import msgspec

from stackd.agent.executor.docker.adoption.foreign_containers import ForeignContainers
from stackd.agent.executor.docker.attached_gates import AttachedGates
from stackd.agent.executor.docker.engine.client import DockerApiError
from stackd.agent.executor.docker.engine.container_config import TASK_LABEL, Body
from stackd.agent.executor.docker.engine.records import ContainerEvent, ContainerInfo, parse_container
from stackd.agent.executor.docker.network.overlay import ContainerNetworks
from stackd.agent.executor.docker.overlay_json import OverlayEndpoint, for_client, for_engine
from stackd.agent.executor.docker.start_gate import exec_error_message
from stackd.agent.executor.task_dir import TaskRecord
from stackd.base.errors import NotFound, Refused, Retry, TaskFault, Unavailable
from stackd.base.ids import NetworkId, TaskId
from stackd.base.time import Instant
from stackd.engine.state.model import AttachedContainer
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.net.desired_state import DesiredNetwork, NodeNetworks

log = logging.getLogger(__name__)

RETRY_SECONDS = 3.0
"""Delay before connecting a standalone container to a cluster network is retried, or its status is reported to the manager
again.
"""

JOIN_SECONDS = 15.0
"""Timeout for `stackd network attach` to wait for the container's interface."""

CLOSE_SECONDS = 5.0

_WATCHED = ("start", "die", "destroy")


@dataclass
class GatedCreation:
    """The `body` of a Docker request that creates a container with stackd's entrypoint wrapper, which delays the program until
    its networks are ready. `container` is the container's ID once it exists.
    """

    body: Body
    container: TaskId | None = None


class AttachedContainers:
    """Keeps standalone Docker containers connected to the cluster networks they were attached to. Use only from the event
    loop.
    """

    def __init__(
        self,
        containers: ForeignContainers,
        networks: ContainerNetworks,
        gates_dir: Path,
        owner: Callable[[TaskId], TaskId] = TaskId,
    ) -> None:
        self._owner = owner
        """Returns the task that now has the container with a task's labels."""
        self.report: Callable[[TaskStatus], None] = lambda _status: None
        self._containers = containers
        self._networks = networks
        self._gates = AttachedGates(gates_dir)
        self._gated = set(self._gates.containers())
        self.networks: dict[NetworkId, DesiredNetwork] = {}
        """The cluster networks that this node uses, without their services."""
        self._knows_desired = False
        self._desired: dict[TaskId, AttachedContainer] = {}
        self._queue: dict[TaskId, None] = {}
        self._is_busy = False
        self._unfinished: set[TaskId] = set()
        """The standalone containers whose network connections are being updated, or whose last update failed."""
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
                await self._reconciled.wait_for(lambda: not self._queue and not self._is_busy)
        self._loop_task.cancel()
        await asyncio.wait([self._loop_task])

    def apply(self, message: NodeNetworks) -> None:
        """Apply the manager's list of the standalone containers that are attached to cluster networks."""
        kept = {} if message.complete else {id: one for id, one in self.networks.items() if id not in message.dropped}
        self.networks = kept | {one.id: msgspec.structs.replace(one, services=()) for one in message.networks}
        if message.guests is not None:
            self._knows_desired = True
            before, self._desired = self._desired, {attached.id: attached for attached in message.guests}
            self._enqueue((*before, *self._desired, *self._networks.attached_containers(), *self._gated))

    def event(self, event: ContainerEvent) -> None:
        """Update a standalone container's cluster network connections after Docker reports that it started, exited or was
        removed.
        """
        if (
            self._knows_desired
            and event.action in _WATCHED
            and (event.container_id in self._desired or event.container_id in self._gated)
        ):
            self._enqueue([TaskId(event.container_id)])

    def reconcile_all(self) -> None:
        """Queue a check of the network connections of every standalone container on a cluster network, for example after a
        reconnect to Docker.
        """
        self._enqueue(self._desired)

    # Used by the Docker-compatible API

    def attached_id(self, word: str) -> TaskId | None:
        """Return the ID of the attached container with this name, ID or ID prefix, or None."""
        found = [one.id for one in self._desired.values() if one.name == word.removeprefix("/")]
        found = found or [id for id in self._desired if word and id.startswith(word)]
        return found[0] if len(found) == 1 else None

    def is_attachable(self, network: NetworkId) -> bool:
        """Return True if a standalone container on this node is attached to the network."""
        return any(at.network == network for one in self._desired.values() for at in one.attachments)

    def endpoints(self, id: TaskId) -> list[OverlayEndpoint]:
        """Return a standalone container's endpoints on cluster networks."""
        attached = self._desired.get(id)
        return [
            OverlayEndpoint(self.networks[at.network].name, at, attached.aliases_on(at.network))
            for at in (attached.attachments if attached is not None else ())
            if attached is not None and at.network in self.networks
        ]

    def for_client(self, container: Body) -> Body:
        """Return the Docker Engine's JSON for a container, from a list or an inspection, as Docker clients should see it."""
        labels = (container.get("Config") or container).get("Labels") or {}
        if (task := labels.get(TASK_LABEL, "")).isalnum():
            record = self._networks.record_of(self._owner(task))
            return for_client(container, _task_endpoints(record) if record is not None else ())
        id = TaskId(container["Id"])
        return for_client(container, self.endpoints(id)) if id in self._desired or id in self._gated else container

    @asynccontextmanager
    async def gated(self, body: Body, overlays: Collection[str], *, has_egress: bool) -> AsyncIterator[GatedCreation]:
        """Yield a container create request with stackd's entrypoint wrapper, which waits for the cluster networks `overlays`.

        The request is in the form for the Docker Engine, without those networks. The block creates and attaches the container;
        the wrapper's files are deleted unless the block sets `container`. Raises Unavailable.
        """
        try:
            image = await self._containers.image(body["Image"]) if body.get("Image") else {}
            gate = await asyncio.to_thread(self._gates.create)
        except (DockerApiError, TaskFault, OSError) as error:
            raise Unavailable("network.attach.engine", f"cannot prepare the container's start: {error}") from error
        creation = GatedCreation(for_engine(body, overlays, gate, image.get("Config") or {}, has_egress=has_egress))
        try:
            yield creation
        finally:
            if creation.container:
                self._gates.assign(gate, creation.container)
                self._gated.add(creation.container)
                self._enqueue([creation.container])
            else:
                self._gates.discard(gate)

    async def wait_started(self, id: TaskId) -> None:
        """Wait until a standalone container that Docker has just started is connected to its cluster networks and runs its
        program. Raises Refused on failure, and Unavailable on timeout.
        """
        await self._wait(id, lambda: True)

    async def wait_detached(self, id: TaskId, network: str) -> None:
        """Wait until the container has left the network with this name or ID prefix. Raises Unavailable on timeout."""
        await self._wait(
            id, lambda: not any(network == one.name or one.attachment.network.startswith(network) for one in self.endpoints(id))
        )

    # Also used by `stackd network attach`

    async def find(self, name: str, *, may_be_stopped: bool = False) -> tuple[TaskId, str]:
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
        if refusal := attach_refusal(found, may_be_stopped=may_be_stopped):
            raise Refused("network.attach.refused", refusal[0], hint=refusal[1] or None)
        return TaskId(found["Id"]), found["Name"].removeprefix("/")

    async def wait_connected(self, id: TaskId, network: NetworkId) -> None:
        """Wait until the container has an interface on `network`, or will get one when it starts. Raises Refused on failure,
        and Unavailable on timeout.
        """
        await self._wait(id, lambda: id in self._desired and any(at.network == network for at in self._desired[id].attachments))

    async def _wait(self, id: TaskId, is_known: Callable[[], bool]) -> None:
        """Wait until the manager's list of standalone containers satisfies `is_known`, and the container's network connections
        have been updated to match.
        """

        def is_settled() -> bool:
            return id not in self._queue and (id in self._faults or (id not in self._unfinished and is_known()))

        self._enqueue([id])
        try:
            async with asyncio.timeout(JOIN_SECONDS), self._reconciled:
                await self._reconciled.wait_for(is_settled)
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
            self._is_busy = True
            for id in list(self._queue):
                del self._queue[id]  # so that a change during the pass queues it again
                self._unfinished.add(id)
                try:
                    is_done = await self._reconcile(id)
                    self._unfinished.discard(id)
                except (TaskFault, DockerApiError) as error:
                    is_done = False
                    log.info("failed to attach a container: container=%s reason=%s", id, error)
                except Exception:
                    is_done = False
                    log.exception("failed to attach a container: container=%s", id)
                if not is_done:
                    asyncio.get_running_loop().call_later(RETRY_SECONDS, self._enqueue, [id])
            self._is_busy = False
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
                if (await self._containers.inspect(id)).get("State", {}).get("Pid") != container.pid:
                    self._enqueue([id])  # it has exited meanwhile
                    return True
                self._faults[id] = fault
                if fault.retry is Retry.NEVER:
                    self._gates.abort(id)
                raise
        if id in self._gated:
            await self._release_gate(id, found, is_attached=attached is not None)
        return attached is None or self._report_state(attached, container)

    async def _release_gate(self, id: TaskId, found: Body, *, is_attached: bool) -> None:
        """Let a standalone container run its program now that its networks are connected, or delete the entrypoint wrapper's
        files if the container was removed. Raises OSError.
        """
        if not found:
            await asyncio.to_thread(self._gates.remove, id)
            self._gated.discard(id)
        elif reason := await asyncio.to_thread(self._gates.release, id, found["State"]["Pid"], is_attached=is_attached):
            self._faults[id] = TaskFault("agent.docker.start", exec_error_message(reason, found["Args"]))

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


def _task_endpoints(record: TaskRecord) -> list[OverlayEndpoint]:
    by_address = {(at.v4 or at.v6).partition("/")[0]: at for at in record.attachments}
    return [
        OverlayEndpoint(one.network, by_address[one.address], one.names) for one in record.networks if one.address in by_address
    ]


def attach_refusal(found: Body, *, may_be_stopped: bool = False) -> tuple[str, str] | None:
    """Return a message and a hint if the container with the inspect data `found` can't be attached, else None."""
    name, mode = found["Name"].removeprefix("/"), str((found.get("HostConfig") or {}).get("NetworkMode", ""))
    if TASK_LABEL in ((found.get("Config") or {}).get("Labels") or {}):
        return f"container {name} is a task of a stackd service", "set the service's networks in the stack file"
    if not (found["State"]["Running"] or may_be_stopped):
        return f"container {name} has stopped", f"docker start {name}"
    if mode == "host":
        return f"container {name} uses the host's network", "run the container without `--network host`"
    if mode.startswith("container:"):
        return f"container {name} shares another container's network", "attach the container that owns the network"
    return None

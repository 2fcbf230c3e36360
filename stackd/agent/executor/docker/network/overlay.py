"""Connects containers to the cluster's overlay networks, in the same way as process tasks.

Interfaces, virtual IPs and DNS are ready before the container's program starts (see `start_gate`). Docker provides the network
namespace and eth0, which carries outbound traffic and published ports. stackd adds the rest and records it on disk, so that
`executor.network.overlay` can maintain and repair it. Containers from older stackd versions keep their Docker networks and get
the overlay in addition.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker import start_gate as entrance
from stackd.agent.executor.docker.engine.container_config import FileMount
from stackd.agent.executor.docker.engine.records import Container
from stackd.agent.executor.docker.network.attachments import (
    check_subnets,
    guest_record,
    own_attachments,
    record_of,
    with_addresses,
)
from stackd.agent.executor.docker.network.dns_keeper import Keeping
from stackd.agent.executor.docker.network.etc_files import lead_back, lead_to_us, point_to_us
from stackd.agent.executor.docker.network.shared_ports import until_left
from stackd.agent.executor.monitor.identity import identity
from stackd.agent.executor.network.dns import Resolving
from stackd.agent.executor.network.listeners import awaited_ports, open_ports, until_listening
from stackd.agent.executor.network.overlay import ClusterNetworks, addresses_on
from stackd.agent.executor.task_dir import HOSTS_FILE, TaskDirectory, TaskRecord
from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import NetworkId, TaskId
from stackd.engine.state.model import AttachedContainer
from stackd.net.desired_state import NodeNetworks
from stackd.net.kernel.nftables import NftFailed

log = logging.getLogger(__name__)

_ENTRANCE = "entrance"
_ENTERED, _SERVES = "entered", "started"
"""Marker files in a task's directory. The first names the process that passed the start gate; the second exists while the task
accepts connections.
"""
_GUEST, _RESOLVER = "guest", "resolver"
"""Files in an attached container's directory: a marker that it isn't a task, and a backup of its resolv.conf."""


class TaskNetworks:
    """Overlay networking for the containers of one data directory.

    If the host doesn't support it, `features` is empty and containers use Docker's networks.
    """

    def __init__(self, state_dir: Path) -> None:
        self._tasks = state_dir / "tasks"
        self._names = Resolving(state_dir / "names")
        self.overlay = ClusterNetworks(state_dir, self._names.heed, tuple)
        self._keeping = Keeping(state_dir / "keeper")
        self._outside: dict[TaskId, tuple[TaskContext, Container]] = {}
        """Containers on Docker networks that have no overlay addresses yet, because the leader runs an older version."""
        self._coming: set[asyncio.Task[None]] = set()

    @property
    def features(self) -> tuple[str, ...]:
        """Return the networking features that this node advertises."""
        return self.overlay.features

    async def open(self) -> None:
        """Restore overlay and DNS state for the containers that are still running from a previous daemon."""
        if os.geteuid() != 0 or entrance.program() is None:
            return
        living = await asyncio.to_thread(lambda: list(self._living()))
        for id, record in living:
            self._names.enter(id, record, self._directory(id).path)
        await asyncio.to_thread(lambda: self.overlay.open((id, one, self._directory(id).started()) for id, one in living))
        if not self.features:
            return
        for id, record in living:
            if self._directory(id).started():
                self._names.announce(id)
            await self._answer_again(id, record)

    def close(self) -> None:
        self.overlay.close()
        self._names.close()

    def heed(self, message: NodeNetworks) -> None:
        """Apply a network update from the manager, and connect the containers that were waiting for overlay addresses."""
        self.overlay.heed(message)
        for id, (context, container) in list(self._outside.items()):
            if told := with_addresses(context, message):
                del self._outside[id]
                coming = asyncio.get_running_loop().create_task(self._come_in(told, container))
                self._coming.add(coming)
                coming.add_done_callback(self._coming.discard)

    async def _come_in(self, context: TaskContext, container: Container) -> None:
        await self.take_up(context, container)
        await self.announce(context.id)

    def tasks(self) -> tuple[TaskId, ...]:
        """Return the IDs of the tasks that have a state directory."""
        return tuple(id for id in self._all() if id not in self.guests())

    def guests(self) -> tuple[TaskId, ...]:
        """Return the IDs of the attached containers that have a state directory."""
        return tuple(id for id in self._all() if (self._tasks / id / _GUEST).exists())

    def _all(self) -> tuple[TaskId, ...]:
        return tuple(TaskId(path.name) for path in self._tasks.iterdir()) if self._tasks.is_dir() else ()

    # Attached containers

    async def take_in(self, guest: AttachedContainer, container: Container) -> None:
        """Connect a running standalone container to its overlay networks. Idempotent. Raises TaskFault."""
        directory = self._directory(guest.id)
        try:
            check_subnets(guest, container)
            directory.path.mkdir(mode=0o700, parents=True, exist_ok=True)
            (directory.path / _GUEST).touch()
            servers = await asyncio.to_thread(lead_to_us, container, directory.path / _RESOLVER)
            record = guest_record(guest, container, servers)
            if directory.record() != record:
                (directory.path / HOSTS_FILE).unlink(missing_ok=True)  # regenerate it, along with the list of DNS tables
                await self._connect(guest.id, record)
                await self.announce(guest.id)
        except ProcessLookupError:
            return  # the container has exited
        except (OSError, NftFailed) as error:
            raise _fault(error) from error

    def has_on(self, id: TaskId, network: NetworkId) -> bool:
        """Return True if the container is connected to the network."""
        record = self._directory(id).record()
        return record is not None and any(one.network == network for one in record.attachments)

    async def let_go(self, id: TaskId, container: Container | None) -> None:
        """Disconnect a standalone container from all overlay networks. `container` is None if it has been removed."""
        directory = self._directory(id)
        if not directory.exists():
            return
        await asyncio.to_thread(lead_back, container.resolver_file if container else "", directory.path / _RESOLVER)
        if container is not None and container.pid:
            await asyncio.to_thread(self.overlay.release, id)
        await self.leave(id)

    # Before container creation

    def connects(self, context: TaskContext) -> bool:
        """Return True if a new container for this task will be on stackd's overlay networks."""
        return bool(self.features) and bool(own_attachments(context)) and len(addresses_on(context)) > 0

    def lay_out(self, context: TaskContext) -> tuple[FileMount, ...]:
        """Create the task's start gate, and return the mounts that its container needs. Raises TaskFault."""
        directory = self._directory(context.id).path
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            return (entrance.lay_out(directory / _ENTRANCE),)
        except OSError as error:
            text = f"cannot create the task's start gate: {error.strerror}"
            raise TaskFault("agent.docker.entrance", text, retry=Retry.LATER) from error

    def has_entrance(self, task_id: TaskId) -> bool:
        """Return True if the task's container is to be created with the start gate as its entrypoint."""
        return (self._directory(task_id).path / _ENTRANCE).is_dir()

    # Container lifecycle

    def has_begun(self, container: Container) -> bool:
        """Return True if the container's own program has run, that is, it has started and passed any start gate."""
        return container.started and (
            not container.has_entrance or (self._directory(container.task_id).path / _ENTERED).exists()
        )

    async def connect(self, context: TaskContext, container: Container) -> None:
        """Connect a container that waits at the start gate to its networks. Idempotent. Raises TaskFault."""
        if not own_attachments(context):
            return
        known = self._directory(context.id).record()
        try:
            if known is None or known.init != identity(container.pid):
                servers = await asyncio.to_thread(point_to_us, context, container)
                await self._connect(context.id, record_of(context, container, servers))
        except ProcessLookupError:
            return  # the container has exited
        except (OSError, NftFailed) as error:
            raise _fault(error) from error

    async def admit(self, context: TaskContext, container: Container) -> None:
        """Connect a started container to its networks, then open its start gate. Idempotent.

        Raises TaskFault. If the error is permanent, the waiting container is made to exit.
        """
        if not container.has_entrance or not container.pid:
            return
        try:
            await self._admit(context, container)
        except TaskFault as fault:
            if fault.retry is Retry.NEVER:
                self.turn_away(context.id)
            raise

    async def _admit(self, context: TaskContext, container: Container) -> None:
        directory = self._directory(context.id).path
        try:
            init = identity(container.pid)
            if _read(directory / _ENTERED) == init:
                return
            await self.connect(context, container)
            is_alive, begins = partial(_is, container.pid, init), partial(_write, directory / _ENTERED, init)
            refused = await asyncio.to_thread(entrance.let_in, directory / _ENTRANCE, is_alive, begins)
            begins()  # it may have passed the gate earlier
        except ProcessLookupError:
            return  # the container has exited
        except OSError as error:
            raise _fault(error) from error
        if refused:
            command = [*(context.spec.container.entrypoint or ()), *(context.spec.container.command or ())]
            raise TaskFault("agent.docker.start", entrance.in_words(refused, command))

    def turn_away(self, task_id: TaskId) -> None:
        """Make a container that waits at the start gate exit. Does nothing if none is waiting."""
        entrance.turn_away(self._directory(task_id).path / _ENTRANCE)

    async def take_up(self, context: TaskContext, container: Container) -> None:
        """Add overlay networks to a running container that has only Docker networks. On failure the container is left
        unchanged.
        """
        directory = self._directory(context.id)
        if container.has_entrance or not container.pid or directory.record() is not None:
            return
        if not self.connects(context):
            if self.features and own_attachments(context):
                self._outside[context.id] = context, container
            return
        try:
            directory.path.mkdir(mode=0o700, parents=True, exist_ok=True)
            await self._connect(context.id, record_of(context, container, context.spec.container.dns_servers))
        except (OSError, NftFailed, TaskFault) as error:
            log.warning(
                "failed to add overlay networks, the container keeps only its Docker networks: task=%s error=%s",
                context.id,
                error,
            )
            await self.leave(context.id)

    async def until_ready(self, context: TaskContext, pid: int) -> None:
        """Wait until a task without a health check listens on the same ports as the other replicas of its service.

        For replicas on other nodes, only the published ports are known.
        """
        if wanted := await asyncio.to_thread(self._awaited_ports, context):
            await until_listening(pid, further=wanted)

    def _awaited_ports(self, context: TaskContext) -> set[int]:
        records = [self._directory(other).record() for other in self.overlay.stand_ins(context.id)]
        others = [open_ports(int(record.init.partition(" ")[0])) for record in records if record is not None]
        published = {port.target for port in context.spec.ports if port.protocol == "tcp"}
        before = self.overlay.listened(context.assignment.service)
        return awaited_ports(published, others, before, has_company=self.overlay.has_company(context.id))

    async def announce(self, task_id: TaskId) -> None:
        """Add a running, healthy task to DNS and load balancing."""
        directory = self._directory(task_id)
        if directory.record() is not None:
            (directory.path / _SERVES).touch()
            await asyncio.to_thread(self._show, task_id, True)

    async def hide(self, task_id: TaskId, pid: int, patience_seconds: float) -> None:
        """Remove a stopping task from DNS and load balancing, and wait a limited time for its connections to drain."""
        directory = self._directory(task_id)
        if (record := directory.record()) is not None:
            (directory.path / _SERVES).unlink(missing_ok=True)
            await asyncio.to_thread(self._show, task_id, False)
            listening = open_ports(pid)
            self.overlay.note_listening(record.service, listening)
            await until_left(pid, listening, patience_seconds)

    def _show(self, task_id: TaskId, present: bool) -> None:
        if present:
            self._names.announce(task_id)
        else:
            self._names.hide(task_id)
        self.overlay.serve(task_id, serves=present)

    async def withdraw(self, task_id: TaskId) -> None:
        """Remove an exited container from DNS and load balancing, and close the sockets that keep its network namespace
        alive.
        """
        self._outside.pop(task_id, None)
        directory = self._directory(task_id)
        if directory.exists():
            (directory.path / _SERVES).unlink(missing_ok=True)
            await asyncio.to_thread(self._withdraw, task_id, directory)

    def _withdraw(self, task_id: TaskId, directory: TaskDirectory) -> None:
        self._names.withdraw(task_id)
        self.overlay.serve(task_id, serves=False)
        self._keeping.drop(directory.path)

    async def leave(self, task_id: TaskId) -> None:
        """Delete all network state of a removed container."""
        directory = self._directory(task_id)
        if directory.exists():
            await asyncio.to_thread(self._leave, task_id, directory)

    def _leave(self, task_id: TaskId, directory: TaskDirectory) -> None:
        self._names.leave(task_id)
        self.overlay.leave(task_id)
        self._keeping.drop(directory.path)
        self.turn_away(task_id)  # dockerd may lose track of a container if it is killed while starting it
        directory.remove()

    async def _connect(self, task_id: TaskId, record: TaskRecord) -> None:
        """Set up a container's interfaces, virtual IPs and DNS. Raises TaskFault, OSError or NftFailed."""
        directory = self._directory(task_id)
        await asyncio.to_thread(self.overlay.join, task_id, record)
        await asyncio.to_thread(self._names.enter, task_id, record, directory.path)
        await self._answer(task_id, record)
        await asyncio.to_thread(directory.write_record, record)

    async def _answer(self, task_id: TaskId, record: TaskRecord) -> None:
        directory = self._directory(task_id)
        pid = int(record.init.partition(" ")[0])
        await asyncio.to_thread(self._keeping.keep, directory.path, pid)
        await self._names.serve(task_id, record, directory, f"/proc/{pid}/ns/net")

    async def _answer_again(self, task_id: TaskId, record: TaskRecord) -> None:
        """Resume serving DNS for a container, on the sockets that the DNS keeper holds, or else on new ones."""
        if await self._names.resume(task_id, record, self._directory(task_id)):
            return
        try:
            await self._answer(task_id, record)
        except (OSError, NftFailed) as error:
            log.warning("failed to serve DNS for a task: task=%s error=%s", task_id, error)

    def _directory(self, task_id: TaskId) -> TaskDirectory:
        return TaskDirectory(self._tasks / task_id)

    def _living(self) -> Iterator[tuple[TaskId, TaskRecord]]:
        for id in self._all():
            record = self._directory(id).record()
            if record is not None and _is(int(record.init.partition(" ")[0]), record.init):
                yield id, record


def _read(path: Path) -> str:
    try:
        return path.read_text()
    except FileNotFoundError:
        return ""


def _write(path: Path, text: str) -> None:
    path.write_text(text)


def _is(pid: int, known: str) -> bool:
    """Return True if `pid` still belongs to the process with the identity `known`."""
    try:
        return identity(pid) == known
    except OSError:
        return False


def _fault(error: OSError | NftFailed) -> TaskFault:
    words = error.message if isinstance(error, NftFailed) else error.strerror
    return TaskFault("agent.docker.entrance", f"cannot connect the task to its networks: {words}", retry=Retry.LATER)

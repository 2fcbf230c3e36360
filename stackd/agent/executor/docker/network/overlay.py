"""Containers on the cluster's networks, as process tasks are: an interface with the task's address on each, virtual addresses,
and names from us, all there before the container's own program begins (entrance.py).

The engine gives a container its network namespace, and eth0 in its default network for the way out and published ports. What it
has beyond that is ours, and on file as with process tasks; so `process.clusternetworks` keeps and mends it. Containers of
earlier versions, which are on networks of the engine, get the same beside what they have.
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
from stackd.engine.state.model import Guest
from stackd.net.desired_state import NodeNetworks
from stackd.net.kernel.nftables import NftFailed

log = logging.getLogger(__name__)

_ENTRANCE = "entrance"
_ENTERED, _SERVES = "entered", "started"
"""Files in a task's directory: in which process its program has begun; that it takes connections."""
_GUEST, _RESOLVER = "guest", "resolver"
"""In the directory of a container that is no task: that it is none; what its resolv.conf said before."""


class TaskNetworks:
    """The containers of one data directory. Where the host can't have networks of ours it has no `features`, and the engine's
    are used."""

    def __init__(self, state_dir: Path) -> None:
        self._tasks = state_dir / "tasks"
        self._names = Resolving(state_dir / "names")
        self.overlay = ClusterNetworks(state_dir, self._names.heed, tuple)
        self._keeping = Keeping(state_dir / "keeper")
        self._outside: dict[TaskId, tuple[TaskContext, Container]] = {}
        """Containers on networks of the engine whose addresses on ours no manager has said: an earlier version leads."""
        self._coming: set[asyncio.Task[None]] = set()

    @property
    def features(self) -> tuple[str, ...]:
        """What the node can say of its networks."""
        return self.overlay.features

    async def open(self) -> None:
        """Go on with what an earlier daemon has left."""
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
        """A manager says how networks are to be, and with it the addresses of tasks that it knows better than an earlier
        one."""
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
        """Those that have something here."""
        return tuple(id for id in self._all() if id not in self.guests())

    def guests(self) -> tuple[TaskId, ...]:
        """The containers that are no tasks, and have something here."""
        return tuple(id for id in self._all() if (self._tasks / id / _GUEST).exists())

    def _all(self) -> tuple[TaskId, ...]:
        return tuple(TaskId(path.name) for path in self._tasks.iterdir()) if self._tasks.is_dir() else ()

    # Containers that are no tasks

    async def take_in(self, guest: Guest, container: Container) -> None:
        """Put a container that runs on these networks, beside what it has. Nothing happens if it is there. Raises TaskFault."""
        directory = self._directory(guest.id)
        try:
            check_subnets(guest, container)
            directory.path.mkdir(mode=0o700, parents=True, exist_ok=True)
            (directory.path / _GUEST).touch()
            servers = await asyncio.to_thread(lead_to_us, container, directory.path / _RESOLVER)
            record = guest_record(guest, container, servers)
            if directory.record() != record:
                (directory.path / HOSTS_FILE).unlink(missing_ok=True)  # it is made anew, and with it where names are
                await self._connect(guest.id, record)
                await self.announce(guest.id)
        except ProcessLookupError:
            return  # it has ended
        except (OSError, NftFailed) as error:
            raise _fault(error) from error

    def has_on(self, id: TaskId, network: NetworkId) -> bool:
        """Whether the container is on the network."""
        record = self._directory(id).record()
        return record is not None and any(one.network == network for one in record.attachments)

    async def let_go(self, id: TaskId, container: Container | None) -> None:
        """Take a container off all networks of ours: it goes on, has ended, or is gone (None)."""
        directory = self._directory(id)
        if not directory.exists():
            return
        await asyncio.to_thread(lead_back, container.resolver_file if container else "", directory.path / _RESOLVER)
        if container is not None and container.pid:
            await asyncio.to_thread(self.overlay.release, id)
        await self.leave(id)

    # Before the container is made

    def connects(self, context: TaskContext) -> bool:
        """Whether a new container of the task is to be on networks of ours."""
        return bool(self.features) and bool(own_attachments(context)) and len(addresses_on(context)) > 0

    def lay_out(self, context: TaskContext) -> tuple[FileMount, ...]:
        """What a new container has to have mounted. Raises TaskFault."""
        directory = self._directory(context.id).path
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            return (entrance.lay_out(directory / _ENTRANCE),)
        except OSError as error:
            text = f"the task can't be prepared for its networks: {error.strerror}"
            raise TaskFault("agent.docker.entrance", text, retry=Retry.LATER) from error

    def has_entrance(self, task_id: TaskId) -> bool:
        """Whether a new container of the task is to begin with our program."""
        return (self._directory(task_id).path / _ENTRANCE).is_dir()

    # Its life

    def has_begun(self, container: Container) -> bool:
        """Whether a container has got further than to its entrance, if it has one: its own program has run."""
        return container.started and (
            not container.has_entrance or (self._directory(container.task_id).path / _ENTERED).exists()
        )

    async def connect(self, context: TaskContext, container: Container) -> None:
        """Put a container that waits at its entrance on its networks; nothing happens if it is there. Raises TaskFault."""
        if not own_attachments(context):
            return
        known = self._directory(context.id).record()
        try:
            if known is None or known.init != identity(container.pid):
                servers = await asyncio.to_thread(point_to_us, context, container)
                await self._connect(context.id, record_of(context, container, servers))
        except ProcessLookupError:
            return  # it has ended
        except (OSError, NftFailed) as error:
            raise _fault(error) from error

    async def admit(self, context: TaskContext, container: Container) -> None:
        """Put a container that runs on its networks, and let its program begin. Nothing happens if that has been done. Raises
        TaskFault; a container that can't come in is sent away, unless it may later."""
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
            begins()  # it may have been in before
        except ProcessLookupError:
            return  # it has ended
        except OSError as error:
            raise _fault(error) from error
        if refused:
            command = [*(context.spec.container.entrypoint or ()), *(context.spec.container.command or ())]
            raise TaskFault("agent.docker.start", entrance.in_words(refused, command))

    def turn_away(self, task_id: TaskId) -> None:
        """End a container that waits at its entrance; fine if none does."""
        entrance.turn_away(self._directory(task_id).path / _ENTRANCE)

    async def take_up(self, context: TaskContext, container: Container) -> None:
        """A container that runs on networks of the engine: let those on ours find it, and it them. It goes on as it was if that
        fails."""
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
            log.warning("a container stays on the engine's networks alone: task=%s error=%s", context.id, error)
            await self.leave(context.id)

    async def until_ready(self, context: TaskContext, pid: int) -> None:
        """Without a health check, a task that others can stand in for gets no clients before it listens where they do. Of those
        on other nodes the published ports are known."""
        if wanted := await asyncio.to_thread(self._awaited_ports, context):
            await until_listening(pid, further=wanted)

    def _awaited_ports(self, context: TaskContext) -> set[int]:
        records = [self._directory(other).record() for other in self.overlay.stand_ins(context.id)]
        others = [open_ports(int(record.init.partition(" ")[0])) for record in records if record is not None]
        published = {port.target for port in context.spec.ports if port.protocol == "tcp"}
        before = self.overlay.listened(context.assignment.service)
        return awaited_ports(published, others, before, has_company=self.overlay.has_company(context.id))

    async def announce(self, task_id: TaskId) -> None:
        """The task runs and is healthy: let others find it."""
        directory = self._directory(task_id)
        if directory.record() is not None:
            (directory.path / _SERVES).touch()
            await asyncio.to_thread(self._show, task_id, True)

    async def hide(self, task_id: TaskId, pid: int, patience_seconds: float) -> None:
        """The task is about to stop: no new connections, and a moment for those that it has."""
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
        """The container has ended: let go of its namespace."""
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
        """The container is gone."""
        directory = self._directory(task_id)
        if directory.exists():
            await asyncio.to_thread(self._leave, task_id, directory)

    def _leave(self, task_id: TaskId, directory: TaskDirectory) -> None:
        self._names.leave(task_id)
        self.overlay.leave(task_id)
        self._keeping.drop(directory.path)
        self.turn_away(task_id)  # an engine that is killed while it starts a container may lose sight of it
        directory.remove()

    async def _connect(self, task_id: TaskId, record: TaskRecord) -> None:
        """Interfaces, virtual addresses and names. Raises TaskFault, OSError and NftFailed."""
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
        """At the sockets that the keeper has, else at new ones."""
        if await self._names.resume(task_id, record, self._directory(task_id)):
            return
        try:
            await self._answer(task_id, record)
        except (OSError, NftFailed) as error:
            log.warning("names are not answered: task=%s error=%s", task_id, error)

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
    """Whether the process is still the one that is known."""
    try:
        return identity(pid) == known
    except OSError:
        return False


def _fault(error: OSError | NftFailed) -> TaskFault:
    words = error.message if isinstance(error, NftFailed) else error.strerror
    return TaskFault("agent.docker.entrance", f"the task can't be put on its networks: {words}", retry=Retry.LATER)

"""How process tasks find each other: they ask us by DNS where the host has nftables, and else look into hosts files.

On networks of the cluster names are what managers say. Where those give tasks no addresses, each task of the node is an entry
of its own, so a name that several have leads to all of them. While there is no daemon the tasks' monitors answer, from what is
on file of each network.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import threading
from pathlib import Path

from stackd.agent.executor.monitor.dns_sockets import NAMES_FILE
from stackd.agent.executor.network.dns_sockets import borrow, lend
from stackd.agent.executor.network.hosts_files import Member as Neighbour
from stackd.agent.executor.network.hosts_files import Neighbours
from stackd.agent.executor.task_dir import HOSTS_FILE, NetworkRecord, TaskDirectory, TaskRecord
from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.net.desired_state import Known, Member, NetworkService, NodeNetworks
from stackd.net.dns.server import Elsewhere, NameServer
from stackd.net.dns.sockets import Sockets, socket_beside
from stackd.net.dns.table import NodeTables, TaskView
from stackd.net.dns.table_files import Notes

log = logging.getLogger(__name__)


class Resolving:
    """The names of one node's process tasks. What isn't a coroutine is safe to call from any thread."""

    def __init__(self, notes: Path) -> None:
        """`notes` is the directory for what is on file."""
        self._files = Neighbours()
        self._cluster, self._node = NodeTables(), NodeTables()
        self._cluster_notes, self._node_notes = Notes(notes / "cluster"), Notes(notes / "node")
        self._server = NameServer()
        self._records: dict[TaskId, TaskRecord] = {}
        self._lent: dict[TaskId, socket.socket] = {}
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None

    def enter(self, task_id: TaskId, record: TaskRecord, directory: Path) -> None:
        """A task is being prepared, or was found."""
        names = {network.network: (*network.names, record.name) for network in record.networks}
        hosts = directory / HOSTS_FILE
        if record.resolver is not None and not hosts.exists():
            hosts.write_text(record.hosts)
            notes = self._cluster_notes if record.attachments else self._node_notes
            paths = [f"{os.path.relpath(notes.path(network), directory)}\n" for network in _networks(record)]
            (directory / NAMES_FILE).write_text(f".{record.stack}\n{''.join(paths)}")
        file = hosts if record.resolver is None else None
        addresses = {network.network: network.address for network in record.networks if network.address}
        self._files.enter(task_id, Neighbour(record.stack, record.address, names, file, record.hosts, addresses=addresses))
        with self._lock:
            self._records[task_id] = record
        self._show(task_id, present=False)

    def heed(self, known: Known) -> None:
        """The cluster's networks as tasks find them now."""
        with self._lock:
            self._cluster.apply(NodeNetworks(generation=0, complete=True, networks=tuple(known.values())))
            for id, table in self._cluster.items():
                self._cluster_notes.take(id, table)

    def announce(self, task_id: TaskId) -> None:
        """The task runs: let the others find it."""
        self._show(task_id, present=True)
        self._files.announce(task_id)

    def hide(self, task_id: TaskId) -> None:
        """The task is about to stop: let nobody find it any more. Until its end it finds others."""
        self._show(task_id, present=False)
        self._files.withdraw(task_id)

    def withdraw(self, task_id: TaskId) -> None:
        """The task has ended."""
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._forget, task_id)
        self.hide(task_id)

    def leave(self, task_id: TaskId) -> None:
        """The task is gone."""
        self.withdraw(task_id)
        with self._lock:
            record = self._records.pop(task_id, None)
            for network in record.networks if record else ():
                id = NetworkId(network.network)
                self._node.table(id).remove(ServiceId(task_id))
                self._node_notes.take(id, self._node.table(id))
        self._files.leave(task_id)

    async def serve(self, task_id: TaskId, record: TaskRecord, directory: TaskDirectory, namespace: str) -> None:
        """Answer a prepared task in its network namespace, and let its monitor do so when we are gone. Raises OSError and
        NftFailed."""
        self._loop = asyncio.get_running_loop()
        sockets = await self._server.serve(task_id, namespace, self.view(record), _elsewhere(record))
        held = [sockets.datagrams, sockets.stream]
        if way_out := await asyncio.to_thread(_way_out, sockets, _elsewhere(record)):
            held.append(way_out)
        try:
            self._lent[task_id] = await asyncio.to_thread(lend, directory, held, _elsewhere(record).servers)
        finally:
            if way_out:
                way_out.close()

    async def resume(self, task_id: TaskId, record: TaskRecord, directory: TaskDirectory) -> bool:
        """Answer a task that an earlier daemon answered; False if its sockets are gone."""
        self._loop = asyncio.get_running_loop()
        try:
            self._lent[task_id], (datagrams, stream, *others) = await asyncio.to_thread(borrow, directory)
        except OSError as error:
            log.warning("names are not answered: task=%s error=%s", task_id, error)
            return False
        for other in others:
            other.close()
        await self._server.resume(task_id, Sockets(datagrams, stream), self.view(record), _elsewhere(record))
        return True

    def close(self) -> None:
        """Leave answering to the monitors."""
        self._server.close()
        for connection in self._lent.values():
            connection.close()
        self._lent.clear()

    def _forget(self, task_id: TaskId) -> None:
        self._server.forget(task_id)
        if connection := self._lent.pop(task_id, None):
            connection.close()

    def view(self, record: TaskRecord) -> TaskView:
        """What a task finds."""
        tables = self._cluster if record.attachments else self._node
        return TaskView(record.stack, tuple(map(tables.table, _networks(record))))

    def _show(self, task_id: TaskId, *, present: bool) -> None:
        with self._lock:
            record = self._records.get(task_id)
            for network in record.networks if record else ():
                assert record is not None
                id = NetworkId(network.network)
                self._node.table(id).put(_entry(task_id, record, network, present=present))
                self._node_notes.take(id, self._node.table(id))


def _networks(record: TaskRecord) -> list[NetworkId]:
    """The networks on which a task finds names: those on which managers have given it addresses, if they do so."""
    return [one.network for one in record.attachments] or [NetworkId(network.network) for network in record.networks]


def _entry(task_id: TaskId, record: TaskRecord, network: NetworkRecord, *, present: bool) -> NetworkService:
    """A task as if it were all there is of its service. Its place in the service is in its name."""
    place = record.name.removeprefix(f"{record.service}.").removesuffix(f".{task_id}")
    member = Member(
        task_id=task_id, node_id=NodeId(place), slot=0, v4=record.address, balanced=present, hostname=record.hostname
    )
    aliases = tuple(name for name in network.names if not name.startswith("tasks."))
    return NetworkService(id=ServiceId(task_id), name=record.service, stack=record.stack, aliases=aliases, members=(member,))


def _elsewhere(record: TaskRecord) -> Elsewhere:
    resolver = record.resolver
    return Elsewhere(resolver.reaches_out, resolver.servers) if resolver else Elsewhere()


def _way_out(sockets: Sockets, elsewhere: Elsewhere) -> socket.socket | None:
    """From where a monitor asks resolvers."""
    if elsewhere.servers:
        family = socket.AF_INET6 if ":" in elsewhere.servers[0] else socket.AF_INET
        made = socket_beside(sockets.datagrams, family, socket.SOCK_DGRAM)
    elif elsewhere.reaches_out:
        made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    else:
        return None
    made.setblocking(False)
    return made

"""Service discovery for tasks: stackd's DNS server if the host has nftables, otherwise hosts files.

On overlay networks the manager provides the names. If the manager assigns no addresses, each local task gets its own entry, so
a shared name resolves to all tasks that have it. While the daemon is down, the task monitors answer queries from the DNS tables
on disk.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import threading
from pathlib import Path

from stackd.agent.executor.monitor.dns_sockets import NAMES_FILE
from stackd.agent.executor.network.dns_sockets import fetch_sockets, hand_over_sockets
from stackd.agent.executor.network.hosts_files import HostsEntry, HostsFiles
from stackd.agent.executor.task_dir import HOSTS_FILE, NetworkRecord, TaskDirectory, TaskRecord
from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.net.desired_state import DesiredNetworks, NetworkMember, NetworkService, NodeNetworks
from stackd.net.dns.server import DnsServer, UpstreamConfig
from stackd.net.dns.sockets import DnsSockets, socket_in_same_namespace
from stackd.net.dns.table import NodeDnsTables, TaskDnsView
from stackd.net.dns.table_files import DnsTableFiles

log = logging.getLogger(__name__)


class TaskResolver:
    """Name resolution for the tasks of one node. The synchronous methods are thread-safe."""

    def __init__(self, tables_dir: Path) -> None:
        """Create the resolver. DNS records are also saved in `tables_dir`, so that helper processes can answer queries while
        the daemon is down.
        """
        self._hosts_files = HostsFiles()
        self._cluster, self._node = NodeDnsTables(), NodeDnsTables()
        self._cluster_files, self._node_files = DnsTableFiles(tables_dir / "cluster"), DnsTableFiles(tables_dir / "node")
        self._server = DnsServer()
        self._records: dict[TaskId, TaskRecord] = {}
        self._visible: set[TaskId] = set()
        self._local_networks: set[str] = set()
        """The networks on which a task has had no overlay address. Only such tasks read the node's own tables."""
        self._monitor_connections: dict[TaskId, socket.socket] = {}
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None

    def register(self, task_id: TaskId, record: TaskRecord, directory: Path) -> None:
        """Set up name resolution for a task that is being created, or was found running after a daemon restart. Its own names
        don't resolve until `announce` is called.
        """
        names = {network.network: (*network.names, record.name) for network in record.networks}
        hosts_file = directory / HOSTS_FILE
        if record.resolver is not None and not hosts_file.exists():
            hosts_file.write_text(record.hosts)
            files = [self._cluster_files.path(attachment.network) for attachment in record.attachments]
            files += map(self._node_files.path, _local_networks(record))
            paths = [f"{os.path.relpath(path, directory)}\n" for path in files]
            (directory / NAMES_FILE).write_text(f".{record.stack}\n{''.join(paths)}")
        file = hosts_file if record.resolver is None else None
        addresses = {network.network: network.address for network in record.networks if network.address}
        self._hosts_files.register(
            task_id, HostsEntry(record.stack, record.address, names, file, record.hosts, addresses=addresses)
        )
        with self._lock:
            self._records[task_id] = record
            for network in _local_networks(record):
                self._start_local_table(network)
        self._set_visible(task_id, present=False)

    def apply(self, known: DesiredNetworks) -> None:
        """Replace the DNS records of all overlay networks with those in `known`, and save them to disk for use while the daemon
        is down.
        """
        with self._lock:
            self._cluster.apply(NodeNetworks(generation=0, complete=True, networks=tuple(known.values())))
            for id, table in self._cluster.items():
                self._cluster_files.save(id, table)
                if id not in known:
                    self._cluster.release(id)
                    self._cluster_files.forget(id)

    def announce(self, task_id: TaskId) -> None:
        """Add a running task to DNS and to the hosts files."""
        self._set_visible(task_id, present=True)
        self._hosts_files.announce(task_id)

    def hide(self, task_id: TaskId) -> None:
        """Remove a stopping task from DNS and from the hosts files. It can still resolve other names until it exits."""
        self._set_visible(task_id, present=False)
        self._hosts_files.withdraw(task_id)

    def withdraw(self, task_id: TaskId) -> None:
        """Remove an exited task from DNS, and stop answering its queries."""
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._forget, task_id)
        self.hide(task_id)

    def unregister(self, task_id: TaskId) -> None:
        """Delete all DNS state of a removed task."""
        self.withdraw(task_id)
        with self._lock:
            record = self._records.pop(task_id, None)
            for network in self._on_local_networks(record):
                id = NetworkId(network.network)
                self._node.table(id).remove(ServiceId(task_id))
                self._node_files.save(id, self._node.table(id))
                if not any(self._node.table(id).services):
                    self._local_networks.discard(id)
                    self._node.release(id)
                    self._node_files.forget(id)
        self._hosts_files.unregister(task_id)

    async def serve(self, task_id: TaskId, record: TaskRecord, directory: TaskDirectory, namespace: str) -> None:
        """Serve DNS in a task's network namespace, and give copies of the sockets to the helper process that answers while the
        daemon is down.

        Raises OSError or NftFailed.
        """
        self._loop = asyncio.get_running_loop()
        sockets = await self._server.serve(task_id, namespace, self.view(record), _upstream_config(record))
        held = [sockets.datagrams, sockets.stream]
        if upstream_socket := await asyncio.to_thread(_upstream_socket, sockets, _upstream_config(record)):
            held.append(upstream_socket)
        try:
            self._monitor_connections[task_id] = await asyncio.to_thread(
                hand_over_sockets, directory, held, _upstream_config(record).servers
            )
        finally:
            if upstream_socket:
                upstream_socket.close()

    async def resume(self, task_id: TaskId, record: TaskRecord, directory: TaskDirectory) -> bool:
        """Resume serving a task's DNS after a daemon restart, on the sockets that a helper process kept open. Return False if
        those sockets are gone.
        """
        self._loop = asyncio.get_running_loop()
        try:
            self._monitor_connections[task_id], (datagrams, stream, *others) = await asyncio.to_thread(fetch_sockets, directory)
        except OSError as error:
            log.warning("failed to serve DNS for a task: task=%s error=%s", task_id, error)
            return False
        for other in others:
            other.close()
        await self._server.resume(task_id, DnsSockets(datagrams, stream), self.view(record), _upstream_config(record))
        return True

    def close(self) -> None:
        """Stop serving DNS in the daemon. Closing the connections to the standby helper processes makes them answer the tasks'
        queries instead.
        """
        self._server.close()
        for connection in self._monitor_connections.values():
            connection.close()
        self._monitor_connections.clear()

    def _forget(self, task_id: TaskId) -> None:
        self._server.forget(task_id)
        if connection := self._monitor_connections.pop(task_id, None):
            connection.close()

    def view(self, record: TaskRecord) -> TaskDnsView:
        """Return the DNS names that a task can resolve."""
        overlays = (self._cluster.table(attachment.network) for attachment in record.attachments)
        return TaskDnsView(record.stack, (*overlays, *map(self._node.table, _local_networks(record))))

    def _set_visible(self, task_id: TaskId, *, present: bool) -> None:
        with self._lock:
            record = self._records.get(task_id)
            if record is None:
                return
            if present:
                self._visible.add(task_id)
            else:
                self._visible.discard(task_id)
            for network in self._on_local_networks(record):
                id = NetworkId(network.network)
                self._node.table(id).put(_entry(task_id, record, network, present=present))
                self._node_files.save(id, self._node.table(id))

    def _on_local_networks(self, record: TaskRecord | None) -> list[NetworkRecord]:
        return [one for one in record.networks if one.network in self._local_networks] if record else []

    def _start_local_table(self, name: str) -> None:
        """Build the DNS table of a network from the tasks on this node that are attached to it, unless the table has been built
        already.
        """
        if name in self._local_networks:
            return
        self._local_networks.add(name)
        for task_id, record in self._records.items():
            for network in (one for one in record.networks if one.network == name):
                self._node.table(NetworkId(name)).put(_entry(task_id, record, network, present=task_id in self._visible))


def _local_networks(record: TaskRecord) -> list[NetworkId]:
    """Return the networks on which a task has no overlay address, such as bridges. Only its node knows their names."""
    return [NetworkId(network.network) for network in record.networks if not (record.attachments and network.address)]


def _entry(task_id: TaskId, record: TaskRecord, network: NetworkRecord, *, present: bool) -> NetworkService:
    """Return the DNS data for one task on a node-local network, represented as a service whose only member is that task. The
    slot is taken from the task's name.
    """
    slot = record.name.removeprefix(f"{record.service}.").removesuffix(f".{task_id}")
    member = NetworkMember(
        task_id=task_id, node_id=NodeId(slot), slot=0, v4=record.address, balanced=present, hostname=record.hostname
    )
    aliases = tuple(name for name in network.names if not name.startswith("tasks."))
    return NetworkService(id=ServiceId(task_id), name=record.service, stack=record.stack, aliases=aliases, members=(member,))


def _upstream_config(record: TaskRecord) -> UpstreamConfig:
    resolver = record.resolver
    return UpstreamConfig(resolver.reaches_out, resolver.servers) if resolver else UpstreamConfig()


def _upstream_socket(sockets: DnsSockets, upstream: UpstreamConfig) -> socket.socket | None:
    """Create the socket from which a task's standby DNS server forwards queries upstream while the daemon is down. Return None
    if the task has no outbound access.
    """
    if upstream.servers:
        family = socket.AF_INET6 if ":" in upstream.servers[0] else socket.AF_INET
        made = socket_in_same_namespace(sockets.datagrams, family, socket.SOCK_DGRAM)
    elif upstream.use_host_resolvers:
        made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    else:
        return None
    made.setblocking(False)
    return made

"""What all tasks of one process executor share: directories, roots, volumes, the node's network, control groups.

Everything here may be repeated and tolerates that parts are already there or gone. Calls that take more than a moment
are made from a thread by their callers.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import random
import shutil
import socket
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address
from pathlib import Path

import msgspec

from stackd.agent.executor.network.dns import Resolving
from stackd.agent.executor.network.dynamic_ports import listens_nobody
from stackd.agent.executor.network.listeners import in_use
from stackd.agent.executor.network.overlay import ClusterNetworks, endpoint_name
from stackd.agent.executor.process.cgroups import Group, Groups
from stackd.agent.executor.process.images import Images
from stackd.agent.executor.process.plan.build import HOST, volume_data
from stackd.agent.executor.process.plan.rootless import trouble_with_images
from stackd.agent.executor.process.zygote import Zygote
from stackd.agent.executor.task_dir import PortRecord, TaskDirectory, TaskRecord
from stackd.api.agent.messages import REMOVES_VOLUMES
from stackd.base.errors import Retry, StackdError, TaskFault
from stackd.base.ids import TaskId
from stackd.base.time import SECOND
from stackd.engine.schedule.filters import SHARES_PORTS, SHARES_TOLD_PORTS
from stackd.engine.state.policy import lies_in
from stackd.engine.state.values import NodeDescription
from stackd.net.bridge.host_network import HostNetwork
from stackd.net.ports.relay_client import PortUnusable, Relays
from stackd.net.ports.rules import PublishedPort
from stackd.spec.stack import CONTAINER, Mount, MountType, Port, Resources

log = logging.getLogger(__name__)

_DRIVERS = ("log:json-file", "log:local", "network:bridge", "network:overlay", "volume:local")
"""What there is of the drivers that specs can name, in the scheduler's words."""


TOLD_PORTS = range(20_000, 30_000)
"""For tasks that listen where they are told. Programs on Linux get others when they leave the choice to the kernel."""

RELAY_FEATURE = "ports-relay"
"""Located of a node where published ports take a relay instead of rules of the kernel."""


class ProcessHost:
    """One state directory on this host. `isolated`: tasks get namespaces, which needs root."""

    def __init__(self, state_dir: Path, hidden: Path, *, isolated: bool, groups: Groups | None) -> None:
        self.tasks = state_dir / "tasks"
        self.volumes = state_dir / "volumes"
        self.roots = state_dir / "roots"
        self.hidden = hidden.resolve()
        self.isolated = isolated
        self._groups = groups
        self._network: HostNetwork | None = None
        self.neighbours = Resolving(state_dir / "names")
        self._relays = Relays(state_dir / "relays")
        self.port_turn = asyncio.Lock()
        """Held while a task takes its ports: first it is looked up whether they are free, then they are bound."""
        self.networks = ClusterNetworks(state_dir, self.neighbours.heed, self._mend_network)
        for path in (state_dir, self.tasks, self.volumes, self.roots):
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
        if isolated:
            self.roots.chmod(0o755)  # a task's root directory is looked through by the task's own user
        self.images = Images(state_dir)
        self.zygote = Zygote(self.tasks)
        self._owner = self.place = state_dir

    def describe(self) -> NodeDescription:
        """The host as tasks find it."""
        system = os.uname()
        memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
        return NodeDescription(
            hostname=socket.gethostname(),
            os=system.sysname.lower(),
            arch=system.machine,
            resources=Resources(nano_cpus=(os.cpu_count() or 1) * SECOND, memory_bytes=memory),
            executors=("process",) if trouble_with_images(self.place) else ("process", CONTAINER),
            features=(
                *(["ports-map", "namespaces"] if self.isolated else []),
                *(["limits"] if self._groups else []),
                *self._words_for_ports(),
                *self.networks.features,
                *_DRIVERS,
                REMOVES_VOLUMES,
            ),
        )

    def _words_for_ports(self) -> tuple[str, ...]:
        if not self.isolated:
            return (SHARES_TOLD_PORTS,)
        if self._network is None:
            return ()
        if self._network.publishing.nft is not None:
            return (SHARES_PORTS,)
        # The monitor of a task of an earlier version has its ports for itself.
        shares = all(record.relayed is not None for _, record in self._living())
        return (RELAY_FEATURE, SHARES_PORTS) if shares else (RELAY_FEATURE,)

    def directory(self, task_id: TaskId) -> TaskDirectory:
        return TaskDirectory(self.tasks / task_id)

    def task_ids(self) -> tuple[TaskId, ...]:
        """Every task that has a directory or a control group."""
        found = {TaskId(entry.name) for entry in self.tasks.iterdir()}
        if self._groups is not None:
            found |= {TaskId(name) for name in self._groups.names()}
        return tuple(sorted(found))

    def reopen(self) -> None:
        """Find the network of an earlier daemon and sweep what belongs to no living task. Without one, do nothing yet."""
        if not self.isolated:
            self._reopen_relays()
            return
        living = {endpoint_name(id): record for id, record in self._living()}
        addresses = {name: IPv4Address(record.address) for name, record in living.items()}
        started = {endpoint_name(id) for id, _ in self._living() if self.directory(id).started()}
        published = {name: _published(record, record.ports) for name, record in living.items() if name in started}
        closed = {endpoint_name(id) for id, _ in self._living() if self.directory(id).is_closed()}
        for id, record in self._living():
            self.enter(id, record)
            if self.directory(id).started():
                self.neighbours.announce(id)
        self._reopen_relays()
        try:
            self._network = HostNetwork(self._owner)
            self._network.reopen(addresses, published, closed)
        except (OSError, TaskFault) as error:
            # Tasks are refused one by one then, each with this reason; those that run go on.
            log.warning("no network for tasks: error=%s", error)
            self._network = None
            return
        if self._network.publishing.nft is None:
            found = self._network.publishing
            log.info("published ports take a relay: %s: reason=%s", found.cost, found.reason)
            return
        self.networks.open((id, record, self.directory(id).started()) for id, record in self._living())

    def _reopen_relays(self) -> None:
        for id, record in self._living():
            if self.directory(id).started():
                relayed = _published(record, record.relayed or ())
                self._relays.restore(endpoint_name(id), record.address, relayed, is_open=not self.directory(id).is_closed())
        self._relays.reopen()

    def close(self) -> None:
        """Let go of the kernel; monitors and network stay as they are."""
        self.networks.close()
        self.neighbours.close()
        self._relays.close()
        self.zygote.close()
        if self._network is not None:
            self._network.close()
            self._network = None

    def _mend_network(self) -> list[str]:
        """Put the node's own network right; what was wrong."""
        try:
            return self._network.mend() if self._network is not None else []
        except (OSError, StackdError) as error:
            log.warning("the node's own network is not as it should be: error=%s", error)
            return []

    def _living(self) -> Iterator[tuple[TaskId, TaskRecord]]:
        for id in self.task_ids():
            directory = self.directory(id)
            record = directory.record()
            if record is not None and record.address and directory.monitor_pid():
                yield id, record

    def enter(self, task_id: TaskId, record: TaskRecord) -> None:
        """Let a task find the others."""
        self.neighbours.enter(task_id, record, self.directory(task_id).path)

    async def resume_names(self) -> None:
        """Answer the tasks that an earlier daemon answered."""
        for id, record in self._living():
            if record.resolver is not None:
                await self.neighbours.resume(id, record, self.directory(id))

    def lower_of(self, image: str) -> str:
        """The root under a task: the directory registered for its image, else the host's own. `service update --image` takes
        any name, also one that is a path: there is none for that."""
        registered = self.roots / image
        is_registered = lies_in(str(registered), str(self.roots)) and registered.is_dir()
        return str(registered) if self.isolated and is_registered else HOST

    def make_sources(self, directory: TaskDirectory, mounts: tuple[Mount, ...]) -> None:
        """The directories behind volumes. Named ones stay for ever, with their labels beside them; others go with the task.
        Also the missing sources of binds that want them made."""
        for number, mount in enumerate(mounts):
            if mount.create_host_path:
                os.makedirs(mount.source, exist_ok=True)
            if mount.type is not MountType.VOLUME:
                continue
            if not mount.source:
                (directory.path / "volumes" / str(number)).mkdir(mode=0o755, parents=True, exist_ok=True)
                continue
            path = volume_data(self.volumes, mount.source)
            if not path.exists():
                _make_volume(path, dict(mount.labels))

    def volume_folder(self, name: str, *, make: bool) -> Path | None:
        """Where its files lie."""
        path = volume_data(self.volumes, name)
        if make and not path.exists():
            _make_volume(path, {})
        return path if path.exists() else None

    def remove_volume(self, name: str) -> None:
        """Its files and labels; first out of the way, so that what breaks off in the middle leaves no half of a volume."""
        place = volume_data(self.volumes, name).parent
        doomed = place.with_name(f".removed-{name}")
        if place.exists():
            shutil.rmtree(doomed, ignore_errors=True)
            place.rename(doomed)
        if doomed.exists():
            shutil.rmtree(doomed)

    def network(self) -> HostNetwork:
        """The node's network; raises TaskFault if this host can't have one."""
        if self._network is None:
            self._network = HostNetwork(self._owner)
        return self._network

    def reserve_ports(self, task_id: TaskId) -> frozenset[str]:
        """Take a prepared task's ports for it, but for those that its monitor is to hold; of these, the ones that it shares
        (`8080/tcp`). Raises TaskFault if one is taken by anybody who doesn't share it."""
        record, name = self.directory(task_id).record(), endpoint_name(task_id)
        if record is None or not (record.ports or record.relayed):
            return frozenset()
        try:
            if record.relayed:
                self._relays.reserve(name, record.address, _published(record, record.relayed))
            published = _published(record, record.ports)
            alone = self.network().reserve(name, published) if published else ()
            for port in alone:
                check_port_free(_port(port))
        except PortUnusable as unusable:
            taken = next(port for port in _published(record, record.relayed or ()) if str(port.place) == unusable.place)
            raise port_fault(_port(taken), unusable.number) from unusable
        except TaskFault:
            self._vacate(name)
            raise
        return frozenset(str(port.place) for port in published if port not in alone)

    def free_port(self) -> int:
        """A port of the host for a task to listen on that has no network of its own. Raises TaskFault."""
        taken = {port.target for _, record in self._living() for port in record.relayed or ()}
        free = [number for number in TOLD_PORTS if number not in taken]
        for number in random.sample(free, len(free)):
            if listens_nobody(("tcp", number)) and listens_nobody(("udp", number)):
                return number
        text = f"all ports from {TOLD_PORTS.start} to {TOLD_PORTS.stop - 1} are taken"
        raise TaskFault("agent.process.port_in_use", text, retry=Retry.LATER)

    def announce(self, task_id: TaskId) -> None:
        """The task runs and is healthy: let others find it."""
        self.neighbours.announce(task_id)
        self.networks.serve(task_id, serves=True)

    def open_ports(self, task_id: TaskId) -> None:
        """Let a task take new connections at its ports."""
        self.directory(task_id).note_closed(False)
        self._relays.publish(endpoint_name(task_id))
        if self._network is not None:
            self._network.publish(endpoint_name(task_id))

    def has_company(self, task_id: TaskId) -> bool:
        """Whether another task has one of its ports too, here or on another node."""
        name = endpoint_name(task_id)
        here = self._relays.has_company(name) or (self._network is not None and self._network.has_company(name))
        return here or self.networks.has_company(task_id)

    def stand_ins(self, task_id: TaskId) -> list[int]:
        """A process of each other task to which new connections to its service go."""
        records = (self.directory(other).record() for other in self.networks.stand_ins(task_id))
        return [int(record.init.split()[0]) for record in records if record is not None and record.init]

    def close_ports(self, task_id: TaskId) -> None:
        """Let a task take no more new connections; those that it has go on."""
        self.directory(task_id).note_closed(True)
        self.networks.serve(task_id, serves=False)
        self._relays.withdraw(endpoint_name(task_id))
        if self._network is not None:
            self._network.withdraw(endpoint_name(task_id))

    def withdraw_ports(self, task_id: TaskId) -> None:
        """The task has ended: it has its ports and names no longer."""
        self.neighbours.withdraw(task_id)
        self.networks.serve(task_id, serves=False)
        self._vacate(endpoint_name(task_id))

    def _vacate(self, name: str) -> None:
        self._relays.vacate(name)
        if self._network is not None:
            self._network.vacate(name)

    def release_endpoint(self, task_id: TaskId) -> None:
        """Take a task's interface, address, names and published ports back."""
        self.neighbours.leave(task_id)
        self.networks.leave(task_id)
        self._relays.vacate(endpoint_name(task_id))
        if self._network is not None:
            self._network.release(endpoint_name(task_id))

    def limit(self, task_id: TaskId, limits: Resources) -> Group:
        """The control group that enforces `limits`; an empty one without limits. Raises TaskFault if it can't be."""
        if limits == Resources():
            return Group(())
        lacking = "cpus, memory and pids" if self._groups is None else self._groups.lacking(limits)
        if self._groups is None or lacking:
            raise TaskFault(
                "agent.process.limits",
                f"the limits asked for can't be enforced on this host: no control groups for {lacking}",
                hint="run stackd as root on a host with cgroups, or remove deploy.resources.limits",
            )
        try:
            return self._groups.create(task_id, limits)
        except OSError as error:
            raise TaskFault("agent.process.limits", f"the limits can't be set: {error.strerror} ({error.filename})") from error

    def remove_group(self, task_id: TaskId) -> bool:
        """Remove a task's control group with whatever still runs in it; False while that is ending."""
        if self._groups is None or self._groups.remove(task_id):
            return True
        self._groups.kill(task_id)
        return self._groups.remove(task_id)


def _make_volume(path: Path, labels: dict[str, str]) -> None:
    path.parent.mkdir(mode=0o755, exist_ok=True)
    (path.parent / "labels.json").write_bytes(msgspec.json.encode(labels))
    path.mkdir(mode=0o755)


def _published(record: TaskRecord, ports: Iterable[PortRecord]) -> tuple[PublishedPort, ...]:
    return tuple(
        PublishedPort(port.published, port.target, port.protocol, port.host_ip, "" if port.alone else record.service)
        for port in ports
    )


def _port(port: PublishedPort) -> Port:
    return Port(target=port.target, published=port.published, protocol=port.protocol, host_ip=port.host_ip)


def port_fault(port: Port, number: int) -> TaskFault:
    """The fault for a port of the host that can't be had; `number` is the kernel's errno."""
    name = f"port {port.published}/{port.protocol}"
    if number != errno.EADDRINUSE:
        where = f" on {port.host_ip}" if port.host_ip else ""
        return TaskFault("agent.process.port", f"{name} can't be used{where}: {os.strerror(number).lower()}")
    return TaskFault("agent.process.port_in_use", in_use(port.protocol, port.published))


def check_port_free(port: Port) -> None:
    """Raise the fault if the port can't be had. The task itself binds it later, so this is a courtesy."""
    kind = socket.SOCK_STREAM if port.protocol == "tcp" else socket.SOCK_DGRAM
    with socket.socket(socket.AF_INET, kind) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, int(kind == socket.SOCK_STREAM))
        try:
            probe.bind((port.host_ip, port.published))
        except OSError as error:
            raise port_fault(port, error.errno or 0) from error

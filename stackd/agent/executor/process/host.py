"""The directories, root filesystems, volumes, bridge network and cgroups that all tasks run without Docker on this node share.

All operations are idempotent and tolerate partly created or removed state. Callers run the slow operations in a thread.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import random
import shutil
import socket
from collections import deque
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address
from pathlib import Path

import msgspec

from stackd.agent.executor.monitor.files import oom_kills
from stackd.agent.executor.network.dns import TaskResolver
from stackd.agent.executor.network.dynamic_ports import is_port_free
from stackd.agent.executor.network.listeners import port_in_use_message
from stackd.agent.executor.network.overlay import OverlayNetworks, endpoint_name
from stackd.agent.executor.oom_watch import OomWatch
from stackd.agent.executor.process.cgroups import CgroupDriver, TaskCgroup
from stackd.agent.executor.process.containers import TaskContainer
from stackd.agent.executor.process.device_rules import device_rules
from stackd.agent.executor.process.images import ProcessImages
from stackd.agent.executor.process.plan.build import HOST_ROOT, volume_data
from stackd.agent.executor.process.plan.rootless import image_support_error
from stackd.agent.executor.process.zygote import Zygote
from stackd.agent.executor.task_dir import PortRecord, TaskDirectory, TaskRecord
from stackd.base.errors import Retry, StackdError, TaskFault
from stackd.base.ids import TaskId
from stackd.base.time import SECOND
from stackd.engine.state.host_policy import is_within
from stackd.engine.state.nodes.features import SHARES_ASSIGNED_PORTS, SHARES_PORTS
from stackd.engine.state.values import NodeDescription
from stackd.net.bridge.host_network import BridgeNetwork
from stackd.net.ports.relay_client import PortUnusable, RelayManager
from stackd.net.ports.rules import PublishedPort
from stackd.spec.stack import CONTAINER, ContainerSpec, Mount, MountType, Port, Resources

log = logging.getLogger(__name__)

_DRIVERS = ("log:json-file", "log:local", "network:bridge", "network:overlay", "volume:local")
"""Log, network and volume drivers that this executor supports, as node features for the scheduler."""


ASSIGNABLE_PORTS = range(20_000, 30_000)
"""Host ports assigned to tasks that use `{{.Task.Port}}`. The range is below Linux's ephemeral port range."""

RELAY_FEATURE = "ports-relay"
"""Node feature indicating that published ports are forwarded by a userspace proxy instead of nftables."""


class ProcessHost:
    """The directories, cgroups, images and bridge network that all tasks run without Docker on this node share. If `isolated`
    is true, tasks get namespaces, which requires root.
    """

    def __init__(self, state_dir: Path, hidden: Path, *, isolated: bool, groups: CgroupDriver | None) -> None:
        self.tasks = state_dir / "tasks"
        self.volumes = state_dir / "volumes"
        self.roots = state_dir / "roots"
        self.kept = state_dir / "kept"
        self.hidden = hidden.resolve()
        self.isolated = isolated
        self._groups = groups
        self.oom_watch = OomWatch()
        self._network: BridgeNetwork | None = None
        self.resolver = TaskResolver(state_dir / "names")
        self._relays = RelayManager(state_dir / "relays")
        self.port_lock = asyncio.Lock()
        """Lock that makes checking and then binding a task's ports atomic."""
        self.networks = OverlayNetworks(state_dir, self.resolver.apply, self._repair_network)
        for path in (state_dir, self.tasks, self.volumes, self.roots):
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
        if isolated:
            self.roots.chmod(0o755)  # the task's user must be able to traverse its root directory
        self.images = ProcessImages(state_dir)
        self.zygote = Zygote(self.tasks)
        self._recent_ports: deque[int] = deque(maxlen=len(ASSIGNABLE_PORTS) // 2)
        self._owner = self.state_dir = state_dir

    def describe(self) -> NodeDescription:
        """Return the node's platform, resources and supported features."""
        system = os.uname()
        memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
        return NodeDescription(
            hostname=socket.gethostname(),
            os=system.sysname.lower(),
            arch=system.machine,
            resources=Resources(nano_cpus=(os.cpu_count() or 1) * SECOND, memory_bytes=memory),
            executors=("process",) if image_support_error(self.state_dir) else ("process", CONTAINER),
            features=(
                *(["ports-map", "namespaces"] if self.isolated else []),
                *(["limits"] if self._groups and self.isolated else []),
                *self._port_features(),
                *self.networks.features,
                *_DRIVERS,
            ),
            warnings=(*(self._network.publishing.warnings if self._network is not None else ()), *self.networks.warnings),
        )

    async def retry_networks(self) -> None:
        """Enable the networking features that the host didn't support earlier but does now, for example after nftables was
        installed. Only new tasks get them.
        """
        try:
            if self._network is not None and not self.networks.features:
                await asyncio.to_thread(self._open_networks, self._network)
        except (OSError, StackdError, RuntimeError) as error:  # RuntimeError: no thread could be started
            log.warning("failed to switch the task network to nftables: error=%s", error)
        await self.networks.retry_tunnels()

    def _open_networks(self, bridge: BridgeNetwork) -> None:
        if bridge.use_nftables():
            self.networks.open((id, record, self.directory(id).started()) for id, record in self._live_tasks())

    def _port_features(self) -> tuple[str, ...]:
        if not self.isolated:
            return (SHARES_ASSIGNED_PORTS,)
        if self._network is None:
            return ()
        if self._network.publishing.nft is not None:
            return (SHARES_PORTS,)
        return (RELAY_FEATURE, SHARES_PORTS)

    def directory(self, task_id: TaskId) -> TaskDirectory:
        return TaskDirectory(self.tasks / task_id)

    def task_ids(self) -> tuple[TaskId, ...]:
        """Return the IDs of all tasks that have a directory or a cgroup."""
        found = {TaskId(entry.name) for entry in self.tasks.iterdir()}
        if self._groups is not None:
            found |= {TaskId(name) for name in self._groups.names()}
        return tuple(sorted(found))

    def reopen(self) -> None:
        """Resume managing the bridge network, DNS names and published ports after a daemon restart, and remove whatever belongs
        to no running task. Create no new network yet.
        """
        if not self.isolated:
            self._reopen_relays()
            return
        living = {endpoint_name(id): record for id, record in self._live_tasks()}
        addresses = {name: IPv4Address(record.address) for name, record in living.items()}
        started = {endpoint_name(id) for id, _ in self._live_tasks() if self.directory(id).started()}
        published = {name: _published(record, record.ports) for name, record in living.items() if name in started}
        closed = {endpoint_name(id) for id, _ in self._live_tasks() if self.directory(id).is_closed()}
        for id, record in self._live_tasks():
            self.register_names(id, record)
            if self.directory(id).started():
                self.resolver.announce(id)
        self._reopen_relays()
        try:
            self._network = BridgeNetwork(self._owner)
            self._network.reopen(addresses, published, closed)
        except (OSError, TaskFault) as error:
            # Running tasks continue. Each new task will be rejected with this error.
            log.warning("failed to set up the task network: error=%s", error)
            self._network = None
            return
        if self._network.publishing.nft is None:
            found = self._network.publishing
            log.info("published ports use a userspace relay: %s: reason=%s", found.limitations, found.reason)
            return
        self.networks.open((id, record, self.directory(id).started()) for id, record in self._live_tasks())

    def _reopen_relays(self) -> None:
        for id, record in self._live_tasks():
            if self.directory(id).started():
                relayed = _published(record, record.relayed or ())
                self._relays.restore(endpoint_name(id), record.address, relayed, is_open=not self.directory(id).is_closed())
        self._relays.reopen()

    def close(self) -> None:
        """Close the daemon's sockets and helpers. Tasks and the processes that supervise them keep running, and the network
        stays configured.
        """
        self.networks.close()
        self.resolver.close()
        self._relays.close()
        self.zygote.close()
        self.oom_watch.close()
        if self._network is not None:
            self._network.close()
            self._network = None

    def _repair_network(self) -> list[str]:
        """Repair the node's bridge network and return the problems found."""
        try:
            return self._network.repair() if self._network is not None else []
        except (OSError, StackdError) as error:
            log.warning("failed to repair the node's bridge network: error=%s", error)
            return []

    def _live_tasks(self) -> Iterator[tuple[TaskId, TaskRecord]]:
        for id in self.task_ids():
            directory = self.directory(id)
            record = directory.record()
            if record is not None and record.address and directory.monitor_pid():
                yield id, record

    def register_names(self, task_id: TaskId, record: TaskRecord) -> None:
        """Register a task for name resolution, so that it can resolve other tasks."""
        self.resolver.register(task_id, record, self.directory(task_id).path)

    async def resume_dns(self) -> None:
        """Resume serving DNS for the tasks started by a previous daemon."""
        for id, record in self._live_tasks():
            if record.resolver is not None:
                await self.resolver.resume(id, record, self.directory(id))

    def lower_of(self, image: str) -> str:
        """Return the overlayfs lower directory for a task that doesn't run an OCI image: the directory named `image` under the
        node's `roots` directory, or else the host's root.

        `service update --image` accepts any name, so a name that is a path outside the roots directory gets the host's root
        too.
        """
        registered = self.roots / image
        is_registered = is_within(str(registered), str(self.roots)) and registered.is_dir()
        return str(registered) if self.isolated and is_registered else HOST_ROOT

    def make_sources(self, directory: TaskDirectory, mounts: tuple[Mount, ...]) -> None:
        """Create the directories of a task's volumes, and missing bind sources that have `create_host_path`.

        Named volumes persist, with their labels stored alongside. Anonymous volumes are removed with the task.
        """
        for number, mount in enumerate(mounts):
            if mount.create_host_path and not os.path.exists(mount.source):
                os.makedirs(mount.source, exist_ok=True)
            if mount.type is not MountType.VOLUME:
                continue
            if not mount.source:
                (TaskContainer(directory).part("volumes") / str(number)).mkdir(mode=0o755, parents=True, exist_ok=True)
                continue
            path = volume_data(self.volumes, mount.source)
            if not path.exists():
                _make_volume(path, dict(mount.labels))

    def volume_folder(self, name: str, *, make: bool) -> Path | None:
        """Return the data directory of a named volume, or None if it doesn't exist and `make` is false."""
        path = volume_data(self.volumes, name)
        if make and not path.exists():
            _make_volume(path, {})
        return path if path.exists() else None

    def remove_volume(self, name: str) -> None:
        """Delete a volume's data and labels. The directory is renamed first, so that an interruption leaves no partial
        volume.
        """
        place = volume_data(self.volumes, name).parent
        trash = place.with_name(f".removed-{name}")
        if place.exists():
            shutil.rmtree(trash, ignore_errors=True)
            place.rename(trash)
        if trash.exists():
            shutil.rmtree(trash)

    def network(self) -> BridgeNetwork:
        """Return the node's bridge network, creating it on first use. Raises TaskFault if the host doesn't support it."""
        if self._network is None:
            self._network = BridgeNetwork(self._owner)
        return self._network

    def reserve_ports(self, task_id: TaskId) -> frozenset[str]:
        """Reserve a task's published ports before it starts. Ports that nftables forwards aren't bound here, because the task's
        supervising process binds them.

        Return those of them that other tasks share, such as `8080/tcp`. Raises TaskFault if a port is in use and cannot be
        shared.
        """
        record, name = self.directory(task_id).record(), endpoint_name(task_id)
        if record is None or not (record.ports or record.relayed):
            return frozenset()
        try:
            if record.relayed:
                self._relays.reserve(name, record.address, _published(record, record.relayed))
            published = _published(record, record.ports)
            alone = self.network().reserve(name, published) if published else ()
            alone = tuple(port for port in alone if not self._relays.holds(port))  # replicas from before nftables was there
            for port in alone:
                check_port_free(_port(port))
        except PortUnusable as unusable:
            taken = next(port for port in _published(record, record.relayed or ()) if str(port.host_port) == unusable.host_port)
            raise port_fault(_port(taken), unusable.number) from unusable
        except TaskFault:
            self._release_ports(name)
            raise
        return frozenset(str(port.host_port) for port in published if port not in alone)

    def free_port(self) -> int:
        """Return a free host port for a task without a network namespace to listen on, as its `{{.Task.Port}}`. Raises
        TaskFault if there is none.
        """
        taken = {port.target for _, record in self._live_tasks() for port in record.relayed or ()}
        taken.update(self._recent_ports)  # their tasks may still be in preparation, and have no record yet
        free = [number for number in ASSIGNABLE_PORTS if number not in taken]
        for number in random.sample(free, len(free)):
            if is_port_free(("tcp", number)) and is_port_free(("udp", number)):
                self._recent_ports.append(number)
                return number
        text = f"all ports from {ASSIGNABLE_PORTS.start} to {ASSIGNABLE_PORTS.stop - 1} are in use"
        raise TaskFault("agent.process.port_in_use", text, retry=Retry.LATER)

    def announce(self, task_id: TaskId) -> None:
        """Add a running, healthy task to DNS and load balancing."""
        self.resolver.announce(task_id)
        self.networks.serve(task_id, serves=True)

    def open_ports(self, task_id: TaskId) -> None:
        """Start routing new connections on the published ports to a task."""
        self.directory(task_id).set_closed(False)
        self._relays.publish(endpoint_name(task_id))
        if self._network is not None:
            self._network.publish(endpoint_name(task_id))

    def shares_ports(self, task_id: TaskId) -> bool:
        """Return True if another task, on any node, shares one of this task's published ports."""
        name = endpoint_name(task_id)
        here = self._relays.shares_port(name) or (self._network is not None and self._network.shares_port(name))
        return here or self.networks.has_replicas(task_id)

    def replica_pids(self, task_id: TaskId) -> list[int]:
        """Return the init PIDs of a few other local tasks of the same service that accept connections."""
        records = (self.directory(other).record() for other in self.networks.sample_replicas(task_id))
        return [int(record.init.split()[0]) for record in records if record is not None and record.init]

    def close_ports(self, task_id: TaskId) -> None:
        """Stop routing new connections to a task. Established connections continue."""
        self.directory(task_id).set_closed(True)
        self.networks.serve(task_id, serves=False)
        self._relays.withdraw(endpoint_name(task_id))
        if self._network is not None:
            self._network.withdraw(endpoint_name(task_id))

    def withdraw_ports(self, task_id: TaskId) -> None:
        """Release the published ports and DNS names of a task that has exited."""
        self.resolver.withdraw(task_id)
        self.networks.serve(task_id, serves=False)
        self._release_ports(endpoint_name(task_id))

    def _release_ports(self, name: str) -> None:
        self._relays.release_ports(name)
        if self._network is not None:
            self._network.release_ports(name)

    def release_endpoint(self, task_id: TaskId) -> None:
        """Release a task's network interface, address, DNS names and published ports."""
        self.resolver.unregister(task_id)
        self.networks.leave(task_id)
        self._relays.release_ports(endpoint_name(task_id))
        if self._network is not None:
            self._network.release(endpoint_name(task_id))

    def create_cgroup(self, task_id: TaskId, limits: Resources) -> TaskCgroup:
        """Create a task's cgroup. Raises TaskFault if it can't enforce `limits`."""
        if limits == Resources():
            return self._try_cgroup(task_id, limits)
        unsupported = self._groups.unsupported_limits(limits) if self._groups and self.isolated else "cpus, memory and pids"
        if self._groups is None or unsupported:
            raise TaskFault(
                "agent.process.limits",
                f"cannot enforce resource limits on this host: no control groups for {unsupported}",
                hint="run `stackd doctor` on the node, or remove deploy.resources.limits",
            )
        try:
            return self._groups.create(task_id, limits)
        except OSError as error:
            raise TaskFault(
                "agent.process.limits", f"cannot set resource limits: {error.strerror} ({error.filename})"
            ) from error

    def unenforced_limits(self, limits: Resources) -> tuple[str, ...]:
        """Return the stack file keys of the limits that a task runs without."""
        if limits.memory_swap_bytes > 0 and self._groups is not None and not self._groups.can_limit_swap():
            return ("memswap_limit",)
        return ()

    def _try_cgroup(self, task_id: TaskId, limits: Resources) -> TaskCgroup:
        """Create the cgroup of a task that may also run without one, or return an empty one if the host doesn't allow it."""
        try:
            return self._groups.create(task_id, limits) if self._groups is not None else TaskCgroup(())
        except OSError as error:
            log.warning("a task runs without a cgroup of its own: task=%s reason=%s", task_id, error)
            return TaskCgroup(())

    def lift_process_limit(self, task_id: TaskId) -> None:
        if self._groups is not None:
            self._groups.lift_process_limit(task_id)

    def has_cgroup(self, task_id: TaskId) -> bool:
        """Return True if the task has a memory cgroup."""
        return self._groups is not None and os.path.exists(self._groups.oom_counter(task_id))

    def restrict_devices(self, task_id: TaskId, container: ContainerSpec) -> tuple[str, ...]:
        """Limit the devices that a container may open, and return the `cgroup.procs` files that it must join for that.

        A daemon that itself runs in a container may be unable to. Its tasks still lack MKNOD, so they run, with a warning.
        """
        if container.privileged or not self.isolated:
            return ()
        try:
            if self._groups is not None:
                return (self._groups.restrict_devices(task_id, device_rules(container)),)
            reason = "no cgroup is writable"
        except OSError as error:
            reason = str(error)
        log.warning("a container runs without a device cgroup: task=%s reason=%s", task_id, reason)
        return ()

    def oom_kills(self, task_id: TaskId) -> int:
        """Return the number of a task's processes that the kernel has killed for lack of memory."""
        return oom_kills(self._groups.oom_counter(task_id)) if self._groups is not None else 0

    def was_out_of_memory(self, task_id: TaskId) -> bool:
        """Return True if a lack of memory explains why a task has just been killed."""
        return self.oom_kills(task_id) > 0 if self.has_cgroup(task_id) else self.oom_watch.has_just_killed()

    def remove_cgroup(self, task_id: TaskId) -> bool:
        """Kill any processes in a task's cgroup and remove it. Return False while processes are still exiting."""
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
    """Return the TaskFault for a host port that cannot be bound. `number` is the errno."""
    name = f"port {port.published}/{port.protocol}"
    if number != errno.EADDRINUSE:
        where = f" on {port.host_ip}" if port.host_ip else ""
        return TaskFault("agent.process.port", f"{name} can't be used{where}: {os.strerror(number).lower()}")
    return TaskFault("agent.process.port_in_use", port_in_use_message(port.protocol, port.published))


def check_port_free(port: Port) -> None:
    """Raise TaskFault if the host port cannot be bound. This is only an early check, because the port is really bound later."""
    kind = socket.SOCK_STREAM if port.protocol == "tcp" else socket.SOCK_DGRAM
    with socket.socket(socket.AF_INET, kind) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, int(kind == socket.SOCK_STREAM))
        try:
            probe.bind((port.host_ip, port.published))
        except OSError as error:
            raise port_fault(port, error.errno or 0) from error

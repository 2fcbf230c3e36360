"""Connects tasks to overlay networks. Each task's interfaces are derived from its on-disk record, so a restarted daemon finds
them again.

This requires nftables. Without it, and before `open`, every method does nothing and all tasks share the node's bridge.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from contextlib import suppress
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.monitor.identity import process_identity
from stackd.agent.executor.network.address_holders import AddressHolders
from stackd.agent.executor.network.previous_ports import PreviousPorts
from stackd.agent.executor.network.proxy_namespace import ProxyNamespace
from stackd.agent.executor.task_dir import TaskDirectory, TaskRecord
from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE
from stackd.api.agent.networks import OVERLAY_ENCRYPTION_FEATURE
from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import TaskId
from stackd.engine.state.networks.properties import has_managed_addresses
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.values import Attachment, NodeWarning
from stackd.net.bridge.ipam import DEFAULT_POOLS, prefix_length
from stackd.net.desired_state import DesiredNetworks, NetworkObservation, NodeNetworks
from stackd.net.kernel.nftables import NftFailed
from stackd.net.overlay.apply import OverlayKernel
from stackd.net.overlay.encryption import read_desired
from stackd.net.overlay.endpoint import OverlayEndpoint
from stackd.net.overlay.isolation import IsolationFilter
from stackd.net.overlay.member import OverlayMember
from stackd.net.overlay.peers import VxlanPeers
from stackd.net.overlay.plan import Veth, describe_drift, plan, veths_of
from stackd.net.overlay.reconciler import OverlayReconciler
from stackd.net.overlay.state_file import NetworkStateFile

log = logging.getLogger(__name__)

KERNEL_HINT = "reboot if the kernel was updated; otherwise use a kernel with nftables, bridge, veth and vxlan"

_SAMPLED_REPLICAS = 2
"""Number of old, and of new, replicas whose listening ports are read. One of them may be exiting."""


class OverlayNetworks:
    """Connects this node's tasks to the cluster's overlay networks, and keeps the kernel's configuration up to date. Implements
    `NetworkBackend`. Thread-safe.
    """

    def __init__(
        self, state_dir: Path, changed: Callable[[DesiredNetworks], None], repair_others: Callable[[], Iterable[str]]
    ) -> None:
        """Store the settings; nothing happens until `open`. `changed` receives the desired networks after each update, and
        `repair_others` repairs other network state on the host and describes what it repaired.
        """
        self._state_dir = state_dir
        self._changed = changed
        self._repair_others = repair_others
        self._reconciler: OverlayReconciler | None = None
        self._holders = AddressHolders(_is_alive)
        self.error = ""
        """The reason why `open` has failed, or ""."""
        self._proxy = ProxyNamespace(state_dir)
        self._previous_ports = PreviousPorts(state_dir)

    @property
    def features(self) -> tuple[str, ...]:
        """Return the networking features that this node advertises."""
        if self._reconciler is None:
            return ()
        return (
            CLUSTER_NETWORKS_FEATURE,
            *([OVERLAY_FEATURE] if self._reconciler.has_tunnels else []),
            *([OVERLAY_ENCRYPTION_FEATURE, *features] if (features := self._reconciler.key_features) else []),
            *self._reconciler.stage_features,
        )

    @property
    def warnings(self) -> tuple[NodeWarning, ...]:
        """Return a warning if overlay networks are unavailable on this node, or can't reach other nodes."""
        if self.error:
            effect = "the node's tasks share one bridge, and have no virtual IPs or overlay networks"
            return (NodeWarning(code="net.mode.no_overlay", effect=effect, cause=self.error, hint=KERNEL_HINT),)
        if self._reconciler is not None and not self._reconciler.has_tunnels:
            effect, cause = "overlay networks on the node do not reach other nodes", "the kernel cannot create VXLAN devices"
            return (NodeWarning(code="net.mode.no_vxlan", effect=effect, cause=cause, hint=KERNEL_HINT),)
        return ()

    async def retry_tunnels(self) -> None:
        """Start using VXLAN and WireGuard if the host has gained them since `open`."""
        if self._reconciler is not None and self._reconciler.may_gain_tunnels:
            with suppress(RuntimeError):  # no thread could be started
                await asyncio.to_thread(self._reconciler.retry_tunnels)

    @property
    def repair_count(self) -> int:
        """Return how many times network state was repaired after another program changed it."""
        return self._reconciler.repairs if self._reconciler is not None else 0

    def open(self, running: Iterable[tuple[TaskId, TaskRecord, bool]]) -> None:
        """Start keeping the kernel's overlay network configuration up to date. `running` lists the tasks that survived a daemon
        restart, each with a flag that says if it receives traffic.
        """
        reconciler = OverlayReconciler(self._state_dir, self._changed, self._repair_others)
        try:
            connected = self._holders.restore(running)
            members = [(_member(id, record, serves=serves), _namespace(record)) for id, record, serves in connected]
            reconciler.open([*members, *self._proxy.members()])
        except (OSError, NftFailed) as error:
            if not self.error:
                log.warning("overlay networks are unavailable, all tasks will share the node's bridge: error=%s", error)
            self.error = f"cannot set up overlay networks: {error}"
            reconciler.close()
            return
        self._reconciler, self.error = reconciler, ""

    def close(self) -> None:
        """Stop updating the overlay networks. Interfaces and rules stay in the kernel, so that tasks remain connected."""
        if self._reconciler is not None:
            self._reconciler.close()
            self._reconciler = None

    def apply(self, message: NodeNetworks) -> None:
        """Apply a network update from the manager."""
        if self._reconciler is not None:
            self._reconciler.submit(message)

    async def wait_applied(self) -> None:
        """Wait until every network update received so far is in the kernel."""
        if self._reconciler is not None:
            await asyncio.wrap_future(self._reconciler.barrier())

    async def wait_for_batch(self) -> None:
        """Wait before a task is stopped, so that on a crowded network it leaves load balancing together with others."""
        if self._reconciler is not None:
            await self._reconciler.wait_for_batch()

    def has_replicas(self, task_id: TaskId) -> bool:
        """Return True if another task of the same service accepts connections, on any node."""
        return self._reconciler is not None and self._reconciler.has_serving_sibling(task_id)

    async def observe(self) -> tuple[NetworkObservation, ...]:
        """Return the observed state of each network that has tasks on this node."""
        return await asyncio.to_thread(self._reconciler.observations) if self._reconciler is not None else ()

    def join(self, task_id: TaskId, record: TaskRecord) -> None:
        """Create the overlay interfaces in a task's network namespace. If its predecessor still has its addresses, leave that
        to `finish_joining`. Raises TaskFault.
        """
        if self._reconciler is None or not (record.address or record.engine):
            return
        member = _member(task_id, record)
        _check_subnets(record)
        if self._holders.take(task_id, record):
            self._reconciler.attach(member, _namespace(record))
            self._holders.stop_waiting(task_id)

    def finish_joining(self, task_id: TaskId) -> None:
        """Create the interfaces that `join` has left out, before the task's program starts. Raises TaskFault."""
        record = self._holders.waiting_record(task_id)
        if self._reconciler is None or record is None:
            return
        if not self._holders.take(task_id, record):
            message = "cannot attach the task to its networks: another task on this node still has its address"
            raise TaskFault("net.attach", message, retry=Retry.LATER)
        self._reconciler.attach(_member(task_id, record), _namespace(record))
        self._holders.stop_waiting(task_id)

    def connect_proxy(self, attachments: Sequence[Attachment]) -> Path | None:
        """Attach the network namespace of the node's HTTP reverse proxy (ingress) to exactly these overlay networks, and return
        the namespace's path.

        Return None if overlay networks are unavailable. Raises OSError.
        """
        return self._proxy.connect(self._reconciler, attachments) if self._reconciler is not None else None

    def tasks_on_networks(self) -> set[TaskId] | None:
        """Return the tasks that hold an address on one of this node's networks, or None if it knows no network."""
        if self._reconciler is None or not (networks := self._reconciler.desired):
            return None
        services = (service for network in networks.values() for service in network.services)
        return {member.task_id for service in services for member in service.members}

    def set_status_callback(self, report: Callable[[TaskStatus], None]) -> None:
        """Ignore the status callback for standalone containers: only the Docker executor has those, and it tracks them
        itself.
        """

    def serve(self, task_id: TaskId, *, serves: bool) -> None:
        """Start or stop routing new connections to a task."""
        if self._reconciler is not None:
            self._reconciler.set_serving(task_id, serves=serves)

    def sample_replicas(self, task_id: TaskId) -> set[TaskId]:
        """Return a few of the other local tasks of this task's service that accept connections: the oldest and the newest,
        which during an update run different versions.
        """
        replicas = self._reconciler.serving_siblings(task_id) if self._reconciler is not None else []
        return {*replicas[:_SAMPLED_REPLICAS], *replicas[-_SAMPLED_REPLICAS:]}

    def release(self, task_id: TaskId) -> None:
        """Disconnect a container from its overlay networks while it keeps running."""
        if self._reconciler is not None:
            self._reconciler.release(task_id)
        self._holders.forget(task_id)

    def record_ports(self, service: str, ports: Set[int]) -> None:
        """Remember the TCP ports on which a stopping task listened, so that its replacement gets traffic only once it listens
        on them too.
        """
        self._previous_ports.record(service, ports)

    def previous_ports(self, service: str) -> frozenset[int]:
        """Return the TCP ports on which the service's last local task listened, or an empty set if they are unknown."""
        return self._previous_ports.get(service)

    def leave(self, task_id: TaskId) -> None:
        """Delete the interfaces of a removed task."""
        if self._reconciler is not None:
            self._reconciler.detach(task_id)
        self._holders.forget(task_id)


def overlay_addresses(context: TaskContext) -> dict[str, str]:
    """Return a task's IPv4 address on each overlay network, by network name. The manager lists them in the spec's order."""
    specs = (context.networks.get(attachment.network) for attachment in context.spec.networks)
    names = [spec.name for spec in specs if spec is not None and has_managed_addresses(spec)]
    given = [attachment.v4.partition("/")[0] for attachment in context.assignment.attachments]
    return dict(zip(names, given, strict=True)) if len(names) == len(given) else {}


def check_networks(state_dir: Path) -> tuple[int, list[str]]:
    """Compare the kernel's overlay interfaces with those that the running tasks in `state_dir` should have. Return the expected
    number of interfaces and a list of problems.

    This is read-only, works with or without a daemon, and requires root.
    """
    interfaces: list[Veth] = []
    endpoints: dict[str, OverlayEndpoint] = {}
    tasks: dict[str, str] = {}
    kernel = OverlayKernel(state_dir.resolve())
    try:
        for task_id, record, _ in AddressHolders(_is_alive).restore(_tasks_with_addresses(state_dir)):
            name = endpoint_name(task_id)
            endpoints[name] = OverlayEndpoint(_namespace(record))
            tasks[name] = record.name
            interfaces += _interfaces(name, record)
        for member, namespace in ProxyNamespace(state_dir).members():
            endpoints[member.name] = OverlayEndpoint(namespace)
            tasks[member.name] = "the proxy"
            interfaces += member.veths
        peers, used = VxlanPeers(kernel), {plug.network for plug in interfaces}
        peers.set_desired(NetworkStateFile(state_dir).read(), read_desired(state_dir))
        missing = plan(interfaces, kernel.observe(endpoints), peers.wanted(used))
        return len(interfaces), [*(describe_drift(operation, tasks) for operation in missing), *peers.faults(used)]
    except OSError as error:
        return len(interfaces), [f"cannot inspect the networks: {error.strerror}"]
    finally:
        kernel.close()
        for endpoint in endpoints.values():
            endpoint.close()


def _tasks_with_addresses(state_dir: Path) -> Iterator[tuple[TaskId, TaskRecord, bool]]:
    """Yield the live tasks that have overlay addresses, each with a flag that says if it has started."""
    for directory in map(TaskDirectory, (state_dir / "tasks").glob("*")):
        record = directory.record()
        if record is not None and record.attachments and _is_alive(record):
            yield TaskId(directory.path.name), record, directory.started()


def _bridge_subnet(record: TaskRecord) -> IPv4Network:
    """Return the subnet of the node's bridge, which the task's eth0 is on."""
    if record.engine is not None:
        return IPv4Network(record.engine.subnet)
    return IPv4Network((record.address, prefix_length(DEFAULT_POOLS[0])), strict=False)


def _check_subnets(record: TaskRecord) -> None:
    """Raise TaskFault if one of the task's overlay subnets overlaps the node's bridge subnet."""
    if record.engine is not None and not record.engine.subnet:
        return
    own = _bridge_subnet(record)
    for attachment in record.attachments:
        subnet = IPv4Interface(attachment.v4).network if attachment.v4 else None
        if subnet is not None and subnet.overlaps(own):
            text = f"network subnet {subnet} overlaps the node's bridge subnet {own}"
            raise TaskFault("net.subnet.overlap", text, hint="create the network under a new name, with a different subnet")


def _member(task_id: TaskId, record: TaskRecord, *, serves: bool = False) -> OverlayMember:
    name = endpoint_name(task_id)
    hostname = record.hostname if record.engine is not None else ""
    return OverlayMember(
        task_id,
        name,
        _interfaces(name, record),
        record.address,
        lambda: _is_alive(record),
        serves,
        _isolation_filter(record),
        hostname,
    )


def _interfaces(name: str, record: TaskRecord) -> tuple[Veth, ...]:
    return veths_of(name, record.attachments, record.engine.interfaces if record.engine is not None else 1)


def _isolation_filter(record: TaskRecord) -> IsolationFilter | None:
    """Return the firewall settings that keep unrelated tasks from reaching this task's eth0 over the node's bridge, or None if
    eth0 is on a Docker network where peers must reach it.
    """
    if record.engine is not None and not record.engine.subnet:
        return None
    return IsolationFilter(
        address=record.address,
        subnet=_bridge_subnet(record),
        networks=frozenset(network.network for network in record.networks),
        unaddressed=frozenset(network.network for network in record.networks if not network.address),
        gateway=record.engine.gateway if record.engine is not None else "",
    )


def endpoint_name(task_id: TaskId) -> str:
    """Return the name of the host side of a task's veth pair. The kernel allows 15 characters."""
    return f"sd{task_id[:13]}"


def _is_alive(record: TaskRecord) -> bool:
    """Return True if the task's init process is alive. A stored record may name none, and then counts as alive."""
    try:
        return not record.init or process_identity(int(record.init.split()[0])) == record.init
    except OSError:
        return False


def _namespace(record: TaskRecord) -> str:
    return f"/proc/{record.init.partition(' ')[0]}/ns/net"

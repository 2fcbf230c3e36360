"""Process tasks on the cluster's networks: what their records say becomes interfaces, and is found again by a later daemon.

Only where the host has nftables; elsewhere, and before `open`, nothing happens here: all tasks share the node's own network.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence, Set
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.monitor.identity import identity
from stackd.agent.executor.network.previous_ports import FormerPorts
from stackd.agent.executor.network.proxy_namespace import ProxyNetwork
from stackd.agent.executor.task_dir import TaskDirectory, TaskRecord
from stackd.api.agent.messages import ENCRYPTS, KNOWS_NETWORKS, SPANS_NETWORKS
from stackd.base.errors import TaskFault
from stackd.base.ids import TaskId
from stackd.engine.allocate.networks import is_addressed
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.values import Attachment
from stackd.net.bridge.ipam import DEFAULT_POOLS, prefix_length
from stackd.net.desired_state import Known, NetworkSight, NodeNetworks
from stackd.net.kernel.nftables import NftFailed
from stackd.net.overlay.apply import Kernel
from stackd.net.overlay.endpoint import Endpoint
from stackd.net.overlay.isolation import Gate
from stackd.net.overlay.peers import Spans
from stackd.net.overlay.plan import Plug, in_words, plan, plugs_of
from stackd.net.overlay.reconciler import Member, Wiring
from stackd.net.overlay.state_file import KnownFile

log = logging.getLogger(__name__)


class ClusterNetworks:
    """Those of one executor. Safe to call from any thread."""

    def __init__(self, state_dir: Path, changed: Callable[[Known], None], mend_others: Callable[[], Iterable[str]]) -> None:
        """See `Wiring`."""
        self._state_dir = state_dir
        self._changed = changed
        self._mend_others = mend_others
        self._wiring: Wiring | None = None
        self._proxy = ProxyNetwork(state_dir)
        self._former_ports = FormerPorts(state_dir)

    @property
    def features(self) -> tuple[str, ...]:
        """What the node can say of its networks."""
        if self._wiring is None:
            return ()
        return (
            KNOWS_NETWORKS,
            *([SPANS_NETWORKS] if self._wiring.has_tunnels else []),
            *([ENCRYPTS, *words] if (words := self._wiring.key_words) else []),
        )

    @property
    def mended(self) -> int:
        """How often something had to be put back that somebody else had changed."""
        return self._wiring.mended if self._wiring is not None else 0

    def open(self, living: Iterable[tuple[TaskId, TaskRecord, bool]]) -> None:
        """Take up the living tasks, with whether they serve."""
        wiring = Wiring(self._state_dir, self._changed, self._mend_others)
        try:
            members = [(_member(id, record, serves=serves), _namespace(record)) for id, record, serves in living]
            wiring.open([*members, *self._proxy.members()])
        except (OSError, NftFailed) as error:
            log.warning("all tasks share the node's own network, as this host can't have others: error=%s", error)
            wiring.close()
            return
        self._wiring = wiring

    def close(self) -> None:
        """Let go; everything stays as it is."""
        if self._wiring is not None:
            self._wiring.close()
            self._wiring = None

    def heed(self, message: NodeNetworks) -> None:
        """A manager says how networks are to be."""
        if self._wiring is not None:
            self._wiring.heed(message)

    async def settle(self) -> None:
        """Return once all that managers have said so far is in the kernel."""
        if self._wiring is not None:
            await asyncio.wrap_future(self._wiring.settled())

    def has_company(self, task_id: TaskId) -> bool:
        """Whether another task of its service takes connections, on whatever node."""
        return self._wiring is not None and self._wiring.has_company(task_id)

    async def sights(self) -> tuple[NetworkSight, ...]:
        """How each network is that has tasks here."""
        return await asyncio.to_thread(self._wiring.sights) if self._wiring is not None else ()

    def join(self, task_id: TaskId, record: TaskRecord) -> None:
        """Put a prepared task on its networks. Raises TaskFault."""
        if self._wiring is None or not (record.address or record.engine):
            return
        member = _member(task_id, record)
        _check_subnets(record)
        self._wiring.attach(member, _namespace(record))

    def connect_proxy(self, attachments: Sequence[Attachment]) -> Path | None:
        """Have the network namespace of the node's proxy on these networks, and no others; its file. None where there are none.
        Raises OSError."""
        return self._proxy.connect(self._wiring, attachments) if self._wiring is not None else None

    def set_status_callback(self, report: Callable[[TaskStatus], None]) -> None:
        """Do nothing: only the Docker executor has attached containers, and it tracks them itself."""

    def serve(self, task_id: TaskId, *, serves: bool) -> None:
        """Lead new connections to a task, or no more."""
        if self._wiring is not None:
            self._wiring.serve(task_id, serves=serves)

    def stand_ins(self, task_id: TaskId) -> set[TaskId]:
        """The other tasks of the node to which new connections to its service go."""
        return self._wiring.stand_ins(task_id) if self._wiring is not None else set()

    def release(self, task_id: TaskId) -> None:
        """A container leaves its networks and goes on."""
        if self._wiring is not None:
            self._wiring.release(task_id)

    def note_listening(self, service: str, ports: Set[int]) -> None:
        """A task of a service is about to stop that listened on these TCP ports. The next one may have no other one here to go
        by."""
        self._former_ports.note(service, ports)

    def listened(self, service: str) -> frozenset[int]:
        """Where the last task of a service here listened; nothing if that isn't known."""
        return self._former_ports.of(service)

    def leave(self, task_id: TaskId) -> None:
        """The task is gone."""
        if self._wiring is not None:
            self._wiring.detach(task_id)


def addresses_on(context: TaskContext) -> dict[str, str]:
    """A task's IPv4 address on each network of the cluster, by the network's name. Managers give them in the spec's order."""
    specs = (context.networks.get(attachment.network) for attachment in context.spec.networks)
    names = [spec.name for spec in specs if spec is not None and is_addressed(spec)]
    given = [attachment.v4.partition("/")[0] for attachment in context.assignment.attachments]
    return dict(zip(names, given, strict=True)) if len(names) == len(given) else {}


def look_at_networks(state_dir: Path) -> tuple[int, list[str]]:
    """How many interfaces the living tasks of an executor are to have on networks, and what is wrong with them, in words. Only
    looks, with or without a daemon; needs root."""
    plugs: list[Plug] = []
    endpoints: dict[str, Endpoint] = {}
    tasks: dict[str, str] = {}
    kernel = Kernel(state_dir.resolve())
    try:
        for path in (state_dir / "tasks").glob("*"):
            record = TaskDirectory(path).record()
            if record is not None and record.attachments and _is_alive(record):
                name = endpoint_name(TaskId(path.name))
                endpoints[name] = Endpoint(_namespace(record))
                tasks[name] = record.name
                plugs += _plugs(name, record)
        for member, namespace in ProxyNetwork(state_dir).members():
            endpoints[member.name] = Endpoint(namespace)
            tasks[member.name] = "the proxy"
            plugs += member.plugs
        spans, used = Spans(kernel), {plug.network for plug in plugs}
        spans.heed(KnownFile(state_dir).read())
        missing = plan(plugs, kernel.look(endpoints), spans.wanted(used))
        return len(plugs), [*(in_words(operation, tasks) for operation in missing), *spans.faults(used)]
    except OSError as error:
        return len(plugs), [f"networks can't be looked at: {error.strerror}"]
    finally:
        kernel.close()
        for endpoint in endpoints.values():
            endpoint.close()


def _own_subnet(record: TaskRecord) -> IPv4Network:
    """The node's own network."""
    if record.engine is not None:
        return IPv4Network(record.engine.subnet)
    return IPv4Network((record.address, prefix_length(DEFAULT_POOLS[0])), strict=False)


def _check_subnets(record: TaskRecord) -> None:
    """Raise TaskFault if a network has addresses that mean the node's own network to a task."""
    if record.engine is not None and not record.engine.subnet:
        return
    own = _own_subnet(record)
    for attachment in record.attachments:
        subnet = IPv4Interface(attachment.v4).network if attachment.v4 else None
        if subnet is not None and subnet.overlaps(own):
            text = f"the network {subnet} overlaps with the node's own, {own}"
            raise TaskFault("net.subnet.overlap", text, hint="give it another subnet, under another name")


def _member(task_id: TaskId, record: TaskRecord, *, serves: bool = False) -> Member:
    name = endpoint_name(task_id)
    hostname = record.hostname if record.engine is not None else ""
    return Member(
        task_id, name, _plugs(name, record), record.address, lambda: _is_alive(record), serves, _gate(record), hostname
    )


def _plugs(name: str, record: TaskRecord) -> tuple[Plug, ...]:
    return plugs_of(name, record.attachments, record.engine.interfaces if record.engine is not None else 1)


def _gate(record: TaskRecord) -> Gate | None:
    """None where an engine has put the task's eth0 into a network that others are to find it on."""
    if record.engine is not None and not record.engine.subnet:
        return None
    return Gate(
        address=record.address,
        subnet=_own_subnet(record),
        networks=frozenset(network.network for network in record.networks),
        bare=frozenset(network.network for network in record.networks if not network.address),
        gateway=record.engine.gateway if record.engine is not None else "",
    )


def endpoint_name(task_id: TaskId) -> str:
    """The host's end of a task's pair of interfaces; the kernel allows 15 characters."""
    return f"sd{task_id[:13]}"


def _is_alive(record: TaskRecord) -> bool:
    """Whether the process in the task's namespaces lives. That of an earlier version isn't known, and nobody has to know."""
    try:
        return not record.init or identity(int(record.init.split()[0])) == record.init
    except OSError:
        return False


def _namespace(record: TaskRecord) -> str:
    return f"/proc/{record.init.partition(' ')[0]}/ns/net"

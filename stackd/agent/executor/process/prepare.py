"""Laying out a process task on the host: all that happens between "prepare it" and a monitor that holds it at the gate.

The order is that of need, and the record comes last: a task with a record is completely prepared. Whoever calls this
removes what a failure leaves half made.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

import msgspec

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.monitor.identity import identity
from stackd.agent.executor.network.aliases import service_names
from stackd.agent.executor.network.overlay import addresses_on, endpoint_name
from stackd.agent.executor.process.host import ProcessHost
from stackd.agent.executor.process.monitor_client import Monitor
from stackd.agent.executor.process.plan.build import Place, hosts_of, make_plan
from stackd.agent.executor.process.plan.unsupported import host_network
from stackd.agent.executor.task_dir import HOSTS_FILE, NetworkRecord, PortRecord, ResolverRecord, TaskDirectory, TaskRecord
from stackd.api.agent.messages import KNOWS_NETWORKS
from stackd.base.errors import Retry, TaskFault
from stackd.engine.allocate.networks import PREDEFINED
from stackd.engine.state.values import NodeDescription
from stackd.images.model import Image
from stackd.net.bridge.host_network import open_loopback
from stackd.net.bridge.ipam import Endpoint
from stackd.net.kernel.nftables import NftFailed
from stackd.net.ports.backend import Publishing
from stackd.spec.stack import NetworkAttachment, PublishMode, TaskSpec

T = TypeVar("T")

_LOOPBACK = "127.0.0.1"
"""Where relays reach tasks that have no network of their own."""


async def lay_out(
    host: ProcessHost, context: TaskContext, node: NodeDescription, image: Image | None, told: int = 0
) -> Monitor:
    """Directory, address, limits, names, monitor, network and record of an expanded task. Without an image it gets the files
    that are registered for it, else the host's. `told` is the port of the host on which it was told to listen, if so. Raises
    TaskFault and OSError."""
    spec = context.spec
    directory = host.directory(context.id)
    directory.make()
    (directory.path / "home").mkdir()
    if image is not None:
        name = context.assignment.name.removesuffix(f".{context.id}")
        await in_thread(lambda: host.images.claim(image, directory.path, name))
    host.make_sources(directory, spec.container.mounts)
    endpoint = await _address(host, context)
    resolver = _resolver(host, context) if endpoint else None
    group = host.limit(context.id, spec.limits)
    place = Place(
        directory=directory.path,
        lower="" if image else host.lower_of(spec.container.image),
        layers=host.images.store.trees(image) if image else (),
        volumes=host.volumes,
        hidden=host.hidden,
        isolated=host.isolated or image is not None,
        rootless=not host.isolated,
        address=str(endpoint.address) if endpoint else "",
        gateway=str(host.network().gateway) if endpoint else "",
        publishing=host.network().publishing if endpoint else Publishing(None),
        limit_groups=group.join_files,
        oom_counter=group.oom_counter,
        asks_us=resolver is not None,
    )
    record = _record(context, node, place, resolver)
    if place.isolated and not host.isolated:
        (directory.path / HOSTS_FILE).write_text(record.hosts)
    if told:
        relayed = tuple(msgspec.structs.replace(port, target=told) for port in _ports(spec, Publishing(None), relayed=True))
        record = msgspec.structs.replace(record, address=_LOOPBACK, relayed=relayed)
    if host.isolated:
        host.enter(context.id, record)
    monitor, pid = await _spawn(host, directory, context, node, place)
    if host.isolated:
        await in_thread(lambda: _join(host, context, endpoint, f"/proc/{pid}/ns/net"))
        record = msgspec.structs.replace(record, init=identity(int(pid)))
        await in_thread(lambda: host.networks.join(context.id, record))
    if resolver is not None:
        await _answer(host, context, record, f"/proc/{pid}/ns/net")
    directory.write_record(record)
    return monitor


async def _address(host: ProcessHost, context: TaskContext) -> Endpoint | None:
    """An address on the node's bridge, for a task that gets a network of its own."""
    networks = {attachment.network for attachment in context.spec.networks}
    if not host.isolated or "host" in networks or networks == {"none"}:
        return None
    return await in_thread(lambda: host.network().allocate(endpoint_name(context.id)))


async def _spawn(
    host: ProcessHost, directory: TaskDirectory, context: TaskContext, node: NodeDescription, place: Place
) -> tuple[Monitor, str]:
    """The task's monitor, and the process id of its init."""
    plan = await in_thread(lambda: make_plan(context, node, place))
    monitor, word = await Monitor.spawn(host.zygote, directory, plan)
    said, _, rest = word.partition(" ")
    if said == "refused":
        raise TaskFault("agent.process.prepare", rest)
    if said == "no-room":
        raise TaskFault("agent.process.prepare", rest, retry=Retry.LATER)
    if said != "ready":
        await monitor.ended()  # what it complains of may come after its last word
        complaint = directory.complaint() or "no reason given"
        raise TaskFault("agent.process.monitor", f"the task's monitor ended while preparing: {complaint}")
    return monitor, rest


def _join(host: ProcessHost, context: TaskContext, endpoint: Endpoint | None, namespace: str) -> None:
    """Connect the task's network namespace, unless it is the host's."""
    if endpoint is not None:
        host.network().attach(endpoint, namespace, routed=_reaches_out(context))
    elif not host_network(context.spec):
        open_loopback(namespace)


def _resolver(host: ProcessHost, context: TaskContext) -> ResolverRecord | None:
    """How a task with an address finds names; None: through its hosts file, where there are no rules to lead its questions to
    us, or on no network on which others have names."""
    if host.network().publishing.nft is None or not _named(context):
        return None
    return ResolverRecord(reaches_out=_reaches_out(context), servers=context.spec.container.dns_servers)


async def _answer(host: ProcessHost, context: TaskContext, record: TaskRecord, namespace: str) -> None:
    """Answer the task's questions for names from now on."""
    try:
        await host.neighbours.serve(context.id, record, host.directory(context.id), namespace)
    except NftFailed as error:
        raise TaskFault("agent.process.names", f"the task can't be given names: {error.message}") from error


def _named(context: TaskContext) -> list[NetworkAttachment]:
    """The networks on which tasks have names."""
    return [attachment for attachment in context.spec.networks if attachment.network not in PREDEFINED]


def _reaches_out(context: TaskContext) -> bool:
    """Whether the task may reach more than its neighbours: not if all its networks are internal, unless it publishes ports,
    as a way in is one out as well (in Swarm too)."""
    networks = [context.networks.get(attachment.network) for attachment in context.spec.networks]
    return bool(context.spec.ports) or not networks or any(network is None or not network.internal for network in networks)


def _record(context: TaskContext, node: NodeDescription, place: Place, resolver: ResolverRecord | None) -> TaskRecord:
    task, spec = context.assignment, context.spec
    addresses = addresses_on(context) if KNOWS_NETWORKS in node.features else {}
    return TaskRecord(
        name=task.name,
        stack=task.stack,
        service=task.service,
        revision=task.revision,
        labels=spec.container.labels,
        address=place.address,
        ports=_ports(spec, place.publishing, relayed=False) if place.address else (),
        relayed=_ports(spec, place.publishing, relayed=True) if place.address else (),
        networks=tuple(
            NetworkRecord(
                network=attachment.network,
                names=service_names(task, attachment),
                address=addresses.get(attachment.network, ""),
            )
            for attachment in _named(context)
            if place.address
        ),
        hosts=hosts_of(context, node, place),
        attachments=task.attachments if place.address and KNOWS_NETWORKS in node.features else (),
        hostname=spec.container.hostname,
        resolver=resolver,
    )


def _ports(spec: TaskSpec, publishing: Publishing, *, relayed: bool) -> tuple[PortRecord, ...]:
    return tuple(
        PortRecord(
            published=port.published,
            target=port.target,
            protocol=port.protocol,
            host_ip=port.host_ip,
            alone=port.mode is PublishMode.HOST,
        )
        for port in spec.ports
        if publishing.relays(port.host_ip) is relayed
    )


async def in_thread(function: Callable[[], T]) -> T:
    """Run in a thread what blocks for some milliseconds. A cancelled call is waited for, so that none comes late."""
    work = asyncio.ensure_future(asyncio.to_thread(function))
    try:
        return await asyncio.shield(work)
    except asyncio.CancelledError:
        await asyncio.wait([work])
        raise

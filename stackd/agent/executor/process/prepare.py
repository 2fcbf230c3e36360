"""Sets up a task that runs without Docker, up to the point where only its program remains to be started.

The task's record file is written last, so a task that has one is fully set up. The caller cleans up after a failure.
"""

from __future__ import annotations

import msgspec

from stackd import __version__
from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.monitor.identity import process_identity
from stackd.agent.executor.network.aliases import service_names
from stackd.agent.executor.network.overlay import endpoint_name, overlay_addresses
from stackd.agent.executor.process.containers import TaskContainer
from stackd.agent.executor.process.host import ProcessHost
from stackd.agent.executor.process.monitor_client import MonitorClient
from stackd.agent.executor.process.plan.build import TaskAllocation, hosts_of, make_plan, may_keep_container
from stackd.agent.executor.process.plan.unsupported import host_network
from stackd.agent.executor.process.shared_network import in_owner_network, owner_pid, without_own_network
from stackd.agent.executor.task_dir import HOSTS_FILE, NetworkRecord, PortRecord, ResolverRecord, TaskDirectory, TaskRecord
from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE
from stackd.base.errors import Retry, TaskFault
from stackd.engine.state.networks.properties import PREDEFINED
from stackd.engine.state.values import NodeDescription
from stackd.images.model import Image
from stackd.net.bridge.host_network import open_loopback
from stackd.net.bridge.ipam import BridgeEndpoint
from stackd.net.kernel.nftables import NftFailed
from stackd.net.ports.backend import PortBackend
from stackd.spec.stack import NetworkAttachment, PublishMode, Resources, TaskSpec
from stackd.spec.stack.rehearsal import SEALED_LABEL
from stackd.util.shielding import in_thread

_LOOPBACK = "127.0.0.1"
"""Address at which the userspace proxies for published ports reach tasks that have no network namespace."""


async def prepare_task(
    host: ProcessHost, context: TaskContext, node: NodeDescription, image: Image | None, assigned_port: int = 0
) -> MonitorClient:
    """Create a task's directory, cgroup, namespaces, network and DNS without starting its program, and return a client for the
    process that supervises it.

    The task's templates must be expanded. Without an image, the task uses its registered root directory or the host's root.
    `assigned_port` is the host port that the task must listen on, or 0. Raises TaskFault and OSError.
    """
    if context.spec.network_of and host.isolated:  # otherwise all tasks share the host's network anyway
        context = without_own_network(host, context)
    spec = context.spec
    directory = host.directory(context.id)
    directory.make()
    container = TaskContainer(directory)
    container.make(is_volatile=not may_keep_container(context))
    if image is not None:
        name = context.assignment.name.removesuffix(f".{context.id}")
        await in_thread(lambda: host.images.claim(image, directory.path, name))
    host.make_sources(directory, spec.container.mounts)
    endpoint = await _address(host, context)
    resolver = _resolver(host, context) if endpoint else None
    group = host.create_cgroup(context.id, spec.limits)
    is_container = image is not None and host.isolated and not spec.container.privileged
    sees_group = is_container or spec.limits != Resources()
    allocation = TaskAllocation(
        directory=directory.path,
        lower="" if image else host.lower_of(spec.container.image),
        layers=host.images.store.layer_dirs(image) if image else (),
        volumes=host.volumes,
        hidden=host.hidden,
        isolated=host.isolated or image is not None,
        rootless=not host.isolated,
        address=str(endpoint.address) if endpoint else "",
        gateway=str(host.network().gateway) if endpoint else "",
        publishing=host.network().publishing if endpoint else PortBackend(None),
        limit_groups=group.join_files if sees_group else (),
        outer_groups=() if sees_group else group.join_files,
        device_groups=host.restrict_devices(context.id, spec.container) if image else (),
        oom_counter=group.oom_counter,
        uses_embedded_dns=resolver is not None,
        container=container.kept,
    )
    record = _record(context, node, allocation, resolver)
    if allocation.isolated and not host.isolated:
        (directory.path / HOSTS_FILE).write_text(record.hosts)
    if assigned_port:
        relayed = tuple(
            msgspec.structs.replace(port, target=assigned_port) for port in _ports(spec, PortBackend(None), relayed=True)
        )
        record = msgspec.structs.replace(record, address=_LOOPBACK, relayed=relayed)
    if host.isolated:
        host.register_names(context.id, record)
    monitor, pid = await _spawn(host, directory, context, node, allocation)
    if host.isolated:
        await in_thread(lambda: _attach_network(host, context, endpoint, f"/proc/{pid}/ns/net"))
        record = msgspec.structs.replace(record, init=process_identity(int(pid)))
        if resolver is not None:  # first, or its rules would look like another program's change, and cause a reload
            await _serve_dns(host, context, record, f"/proc/{pid}/ns/net")
        await in_thread(lambda: host.networks.join(context.id, record))
    directory.write_record(record)
    return monitor


async def _address(host: ProcessHost, context: TaskContext) -> BridgeEndpoint | None:
    """Allocate an address on the node's bridge. Return None if the task needs no address."""
    networks = {attachment.network for attachment in context.spec.networks}
    if not host.isolated or "host" in networks or networks == {"none"}:
        return None
    return await in_thread(lambda: host.network().allocate(endpoint_name(context.id)))


async def _spawn(
    host: ProcessHost, directory: TaskDirectory, context: TaskContext, node: NodeDescription, allocation: TaskAllocation
) -> tuple[MonitorClient, str]:
    """Start the monitor process that supervises the task, and return it with the PID of the task's init process."""
    plan = await in_thread(lambda: make_plan(context, node, allocation))
    if context.spec.network_of and host.isolated:
        plan = await in_thread(lambda: in_owner_network(host, context, plan))
    monitor, response = await MonitorClient.spawn(host.zygote, directory, plan)
    status, _, rest = response.partition(" ")
    if status == "refused":
        raise TaskFault("agent.process.prepare", rest)
    if status == "no-room":
        raise TaskFault("agent.process.prepare", rest, retry=Retry.LATER)
    if status != "ready":
        await monitor.ended()  # the monitor may write its error log after closing the socket
        error_output = directory.monitor_error() or "no reason given"
        raise TaskFault("agent.process.monitor", f"the task's monitor exited during setup: {error_output}")
    if plan.network_pid:
        owner_pid(host, context)  # the PID was still the owner's when the task entered its namespace
    return monitor, rest


def _attach_network(host: ProcessHost, context: TaskContext, endpoint: BridgeEndpoint | None, namespace: str) -> None:
    """Attach the task's network namespace to the bridge, or bring up only loopback. Do nothing for host networking."""
    if endpoint is not None:
        is_sealed = not _has_egress(context) and any(SEALED_LABEL in dict(one.labels) for one in context.networks.values())
        host.network().attach(endpoint, namespace, routed=_has_egress(context), sealed=is_sealed)
    elif not host_network(context.spec):
        open_loopback(namespace)


def _resolver(host: ProcessHost, context: TaskContext) -> ResolverRecord | None:
    """Return the embedded DNS settings for a task that has an address.

    Return None if the task uses only /etc/hosts, because nftables is unavailable or the task is on no user-defined network.
    """
    if host.network().publishing.nft is None or not _user_defined_networks(context):
        return None
    return ResolverRecord(reaches_out=_has_egress(context), servers=context.spec.container.dns_servers)


async def _serve_dns(host: ProcessHost, context: TaskContext, record: TaskRecord, namespace: str) -> None:
    """Start serving the task's DNS queries."""
    try:
        await host.resolver.serve(context.id, record, host.directory(context.id), namespace)
    except NftFailed as error:
        raise TaskFault("agent.process.names", f"cannot set up DNS for the task: {error.message}") from error


def _user_defined_networks(context: TaskContext) -> list[NetworkAttachment]:
    """Return the task's attachments to user-defined networks, which are the networks with service discovery."""
    return [attachment for attachment in context.spec.networks if attachment.network not in PREDEFINED]


def _has_egress(context: TaskContext) -> bool:
    """Return True if the task has external connectivity.

    A task on only internal networks has none, unless it publishes ports (as in Swarm).
    """
    networks = [context.networks.get(attachment.network) for attachment in context.spec.networks]
    return bool(context.spec.ports) or not networks or any(network is None or not network.internal for network in networks)


def _record(
    context: TaskContext, node: NodeDescription, allocation: TaskAllocation, resolver: ResolverRecord | None
) -> TaskRecord:
    task, spec = context.assignment, context.spec
    addresses = overlay_addresses(context) if CLUSTER_NETWORKS_FEATURE in node.features else {}
    return TaskRecord(
        version=__version__,
        name=task.name,
        stack=task.stack,
        service=task.service,
        revision=task.revision,
        labels=spec.container.labels,
        address=allocation.address,
        ports=_ports(spec, allocation.publishing, relayed=False) if allocation.address else (),
        relayed=_ports(spec, allocation.publishing, relayed=True) if allocation.address else (),
        networks=tuple(
            NetworkRecord(
                network=attachment.network,
                names=service_names(task, attachment),
                address=addresses.get(attachment.network, ""),
            )
            for attachment in _user_defined_networks(context)
            if allocation.address
        ),
        hosts=hosts_of(context, node, allocation),
        attachments=task.attachments if allocation.address and CLUSTER_NETWORKS_FEATURE in node.features else (),
        hostname=spec.container.hostname,
        resolver=resolver,
    )


def _ports(spec: TaskSpec, publishing: PortBackend, *, relayed: bool) -> tuple[PortRecord, ...]:
    return tuple(
        PortRecord(
            published=port.published,
            target=port.target,
            protocol=port.protocol,
            host_ip=port.host_ip,
            alone=port.mode is PublishMode.HOST,
        )
        for port in spec.ports
        if publishing.needs_relay(port.host_ip) is relayed
    )

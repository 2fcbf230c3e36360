"""Decides which of a task's networks stackd implements and which Docker does, and builds the file that records a container's
addresses and DNS names on stackd's networks.

The functions are pure, except that they read the identity of the container's process.
"""

from __future__ import annotations

from ipaddress import IPv4Interface

import msgspec

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker.engine.records import ContainerInfo
from stackd.agent.executor.docker.network.bridges import bridge_options
from stackd.agent.executor.monitor.identity import process_identity
from stackd.agent.executor.network.aliases import service_names
from stackd.agent.executor.network.overlay import overlay_addresses
from stackd.agent.executor.task_dir import EngineRecord, NetworkRecord, ResolverRecord, TaskRecord
from stackd.base.errors import TaskFault
from stackd.engine.state.model import AttachedContainer
from stackd.engine.state.networks.properties import PREDEFINED, has_managed_addresses
from stackd.spec.stack import NetworkAttachment, TaskSpec


def overlay_attachments(context: TaskContext) -> tuple[NetworkAttachment, ...]:
    """Return the task's attachments to networks that stackd implements. Docker handles the others."""
    specs = ((one, context.networks.get(one.network)) for one in context.spec.networks)
    return tuple(
        one for one, spec in specs if spec is not None and has_managed_addresses(spec) and one.network not in PREDEFINED
    )


def needs_docker_names(context: TaskContext) -> bool:
    """Return True if a task is on a network whose names only Docker's resolver knows, such as a user's bridge."""
    overlays = overlay_attachments(context)
    return any(attachment not in overlays and attachment.network not in PREDEFINED for attachment in context.spec.networks)


def has_egress(context: TaskContext) -> bool:
    """Return True if the task gets outbound access. It gets none if all its networks are internal and it publishes no ports."""
    networks = [context.networks.get(one.network) for one in context.spec.networks]
    return bool(context.spec.ports) or not networks or any(network is None or not network.internal for network in networks)


def spec_for_docker(context: TaskContext) -> TaskSpec:
    """Return the task's spec with only the networks that Docker must connect. stackd's overlay networks are omitted, except
    those that have Docker driver options. Their MAC addresses are computed, so a fixed one goes to `eth0`.
    """
    own = overlay_attachments(context)
    rest = tuple(one for one in context.spec.networks if one not in own or _is_for_engine(context, one))
    if not rest and not has_egress(context):
        rest = (NetworkAttachment(network="none"),)
    if not rest and (mac_address := next((one.mac_address for one in own if one.mac_address), "")):
        rest = (NetworkAttachment(network="bridge", mac_address=mac_address),)
    return msgspec.structs.replace(context.spec, networks=rest)


def _is_for_engine(context: TaskContext, attachment: NetworkAttachment) -> bool:
    return bool(attachment.driver_options or bridge_options(context.networks[attachment.network]))


def check_subnets(attached: AttachedContainer, container: ContainerInfo) -> None:
    """Raise TaskFault if a cluster network's subnet overlaps one of the container's Docker networks."""
    for attachment in attached.attachments:
        subnet = IPv4Interface(attachment.v4).network if attachment.v4 else None
        for address, _ in container.addresses:
            if subnet is not None and subnet.overlaps(IPv4Interface(address).network):
                text = f"subnet {subnet} overlaps a Docker network of container {attached.name}"
                raise TaskFault("net.subnet.overlap", text, hint="change the subnet of one of the two networks")


def attached_container_record(attached: AttachedContainer, container: ContainerInfo, servers: tuple[str, ...]) -> TaskRecord:
    """Return the on-disk record for a standalone container on overlay networks. Its Docker networks are not recorded, because
    they may change.
    """
    return TaskRecord(
        name=attached.name,
        stack="",
        service=attached.name,
        attachments=attached.attachments,
        init=process_identity(container.pid),
        hostname=container.hostname,
        resolver=ResolverRecord(servers=servers),
        engine=EngineRecord(interfaces=0),
    )


def task_record(context: TaskContext, container: ContainerInfo, servers: tuple[str, ...]) -> TaskRecord:
    """Build the on-disk record of a task container's addresses, DNS names and main process.

    `eth0` is isolated from other containers only if it is on Docker's default bridge and the task didn't ask for that network.
    """
    task, addresses = context.assignment, overlay_addresses(context)
    is_closed = container.networks == ("bridge",) and not any(one.network == "bridge" for one in context.spec.networks)
    interface, gateway = container.addresses[0] if container.addresses else ("", "")
    return TaskRecord(
        name=task.name,
        stack=task.stack,
        service=task.service,
        revision=task.revision,
        address=interface.partition("/")[0],
        networks=tuple(
            NetworkRecord(network=one.network, names=service_names(task, one), address=addresses.get(one.network, ""))
            for one in overlay_attachments(context)
        ),
        attachments=task.attachments,
        init=process_identity(container.pid),
        hostname=container.hostname,
        resolver=ResolverRecord(reaches_out=has_egress(context), servers=servers),
        engine=EngineRecord(
            interfaces=max(1, len(container.networks)),
            subnet=str(IPv4Interface(interface).network) if interface and is_closed else "",
            gateway=gateway if interface and is_closed else "",
        ),
    )

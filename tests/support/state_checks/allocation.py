"""Invariant checks for exclusive allocations: IP addresses, subnets, ports, resource reservations and replicas per node."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from stackd.base.ids import NetworkId, NodeId, ServiceId
from stackd.engine.allocate.ip_ranges import AddressRange, address_number, address_space
from stackd.engine.schedule.node_set import replaces_in_place, shared_with_predecessor
from stackd.engine.state.indexes.addresses import Attachments, addresses_of, attachments_held, proxy_attachments
from stackd.engine.state.indexes.resources import NOTHING, minus
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.spec.stack import PublishMode, Resources


def check_allocation(view: View) -> Iterator[str]:
    """Yield the violations among the addresses, subnets, ports and generic resources allocated in a state."""
    yield from _check_addresses(view)
    yield from _check_subnets(view)
    yield from _check_ports(view)
    yield from _check_named_resources(view)


def _check_addresses(view: View) -> Iterator[str]:
    """Check that each IP address is allocated only once, lies in its network's subnet, and is counted correctly in the
    in-memory index of used addresses.
    """
    held: Counter[tuple[str, str]] = Counter()
    for attachments in _held(view):
        for one in attachments:
            held.update((one.network, text) for text in addresses_of(one))
    successors = _count_successors(view)
    for (network_id, text), count in held.items():
        status = view.network_statuses.get(network_id)
        if view.ledger.addresses.uses(NetworkId(network_id), text) != count:
            yield f"the address index has a wrong use count for {text} in network {network_id}"
        if count - successors[network_id, text] > 1:
            yield f"address {text} of network {network_id} is allocated {count} times"
        if status is None:
            yield f"address {text} is allocated in the missing network {network_id}"
            continue
        version, number = address_number(text)
        spaces = [space for space in map(address_space, status.pools) if space.subnet.version == version]
        if not any(number in space.subnet and number != space.gateway for space in spaces):
            yield f'address {text} is outside network "{status.name}"'
    counts = Counter(network_id for network_id, _ in held.elements())
    for status in view.network_statuses.values():
        if view.ledger.addresses.count_in_use(status.id) != counts[status.id]:
            yield f'the address index has a wrong total for network "{status.name}"'


def _count_successors(view: View) -> Counter[tuple[str, str]]:
    """Count the further tasks that may hold each address: those of one replica on one node, if at most one should run."""
    holders: dict[tuple[str, str, ServiceId, int, NodeId], list[Task]] = {}
    for task in view.tasks.values():
        for attachment in attachments_held(task, view.statuses.get(task.id)):
            for text in addresses_of(attachment):
                holders.setdefault((attachment.network, text, task.service_id, task.slot, task.node_id), []).append(task)
    successors: Counter[tuple[str, str]] = Counter()
    for (network_id, text, _, _, node_id), tasks in holders.items():
        if node_id and sum(TaskState.READY < task.desired <= TaskState.COMPLETE for task in tasks) <= 1:
            successors[network_id, text] += len(tasks) - 1
    return successors


def _held(view: View) -> Iterator[Attachments]:
    yield from (attachments_held(task, view.statuses.get(task.id)) for task in view.tasks.values())
    yield from (endpoint.virtual for endpoint in view.endpoints.values())
    yield from (guest.attachments for guest in view.guests.values())
    yield from (proxy_attachments(status) for status in view.network_statuses.values())


def _check_subnets(view: View) -> Iterator[str]:
    """Check that no two networks share a subnet or a VXLAN ID."""
    subnets: list[tuple[AddressRange, str]] = []
    for status in view.network_statuses.values():
        for pool in status.pools:
            subnet = address_space(pool).subnet
            for other, name in subnets:
                if subnet.overlaps(other):
                    yield f'the subnet {pool.subnet} of network "{status.name}" overlaps with one of network "{name}"'
            subnets.append((subnet, status.name))
    vnis = Counter(status.vni for status in view.network_statuses.values() if status.vni)
    yield from (f"{count} networks have the VXLAN id {vni}" for vni, count in vnis.items() if count > 1)


def _check_ports(view: View) -> Iterator[str]:
    """Check that no two services publish the same ingress-mode port."""
    ports: Counter[tuple[str, int]] = Counter()
    for endpoint in view.endpoints.values():
        service = view.services.get(endpoint.service_id)
        if service is None:
            yield f"an endpoint exists for the missing service {endpoint.service_id}"
        elif not service.removing and not service.frozen:
            ports.update(
                (port.protocol, port.published)
                for port in endpoint.ports
                if port.mode is PublishMode.INGRESS and port.published
            )
    yield from (f"{count} services publish port {port}/{protocol}" for (protocol, port), count in ports.items() if count > 1)


def _check_named_resources(view: View) -> Iterator[str]:
    """Check that no named generic resource is used by two starting or running tasks on a node."""
    used: Counter[tuple[NodeId, str, str]] = Counter()
    for task in view.tasks.values():
        if task.generic and TaskState.STARTING <= view.status_of(task.id).state <= TaskState.RUNNING:
            used.update((task.node_id, one.kind, name) for one in task.generic for name in one.names)
    for (node_id, kind, name), count in used.items():
        if count > 1:
            yield f"{count} tasks on node {node_id} use the same {kind} {name}"


def check_placements(old: View, new: View) -> Iterator[str]:
    """Check that the tasks scheduled between the `old` and the `new` state exceed neither a node's resources nor the
    replicas-per-node limit.
    """
    placed: dict[NodeId, list[Task]] = {}
    for task in new.tasks.values():
        if old.status_of(task.id).state < TaskState.ASSIGNED <= new.status_of(task.id).state <= TaskState.RUNNING:
            placed.setdefault(task.node_id, []).append(task)
    for node_id, tasks in placed.items():
        yield from _check_capacity(new, node_id, tasks)
        yield from _check_max_per_node(new, node_id, tasks)


def _check_capacity(new: View, node_id: NodeId, placed: list[Task]) -> Iterator[str]:
    """Check that newly scheduled tasks do not overcommit a node's CPU or memory.

    A node may already be overcommitted, because it lost resources, or because a cancelled replacement task is still stopping
    beside the task that it was to replace. Then the node's usage must not grow.
    """
    status = new.node_statuses.get(node_id)
    specs = [row.spec for task in placed if (row := new.specs.get(task.spec)) is not None]
    if status is None or all(spec.reservations == NOTHING for spec in specs):
        return
    described, before, after = status.description.resources, _in_use(new, node_id, placed), _in_use(new, node_id)
    for field in ("nano_cpus", "memory_bytes"):
        asked = any(getattr(spec.reservations, field) for spec in specs)
        most = max(getattr(described, field), getattr(before, field))
        if asked and getattr(after, field) > most:
            yield f"the tasks assigned to node {node_id} reserve more {field} than it has"


def _in_use(view: View, node_id: NodeId, but: Sequence[Task] = ()) -> Resources:
    """Return the resources reserved by a node's tasks, except those in `but`. A reservation that a stop-first replacement
    shares with the task it replaces counts once.
    """
    total = view.ledger.usage(node_id).reserved
    left_out = {task.id for task in but}
    for task in view.tasks_of_node(node_id):
        if task.id in left_out and (charge := view.ledger.charge(task.id)) is not None:
            total = minus(total, charge.reserved)
        elif task.id not in left_out and (task.replaces or task.gate is not None):
            total = minus(total, shared_with_predecessor(view, task) or NOTHING)
    return total


def _check_max_per_node(new: View, node_id: NodeId, placed: list[Task]) -> Iterator[str]:
    """Check the limit on replicas per node. If tasks of several specs were scheduled, the highest limit applies."""
    for service_id in {task.service_id for task in placed}:
        service = new.services.get(service_id)
        specs = [row.spec for task in placed if task.service_id == service_id and (row := new.specs.get(task.spec)) is not None]
        limits = {spec.placement.max_per_node for spec in specs}
        if service is None or not limits or 0 in limits:
            continue
        succeeding = sum(
            task.node_id == node_id and replaces_in_place(new, service, task) for task in new.transitioning_tasks(service_id)
        )
        count = new.ledger.live_tasks(service_id, node_id) - succeeding
        if count > max(limits):
            yield f"node {node_id} has {count} tasks of {service.name}, but the limit is {max(limits)}"

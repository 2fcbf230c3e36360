"""Finds the hazards of a change that adds a mirror, raises its size or removes its key (design/mirrors). No I/O.

A mirror that was asked for before is never judged again, so its service can be released while a node is down.
"""

from __future__ import annotations

import shlex
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from stackd.base.formatting import format_binary_size
from stackd.base.ids import NodeId
from stackd.engine.schedule.fit import Demand, why_unmet
from stackd.engine.schedule.mirror_nodes import CopyObstacle, ObstacleKind, copies_in_use, why_no_room, why_unsupported
from stackd.engine.slots.slots import is_live
from stackd.engine.slots.volumes.locations import why_unavailable
from stackd.engine.state.mirrors.members import describe_mirror, members_of, services_mounting
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.values import Availability, Role, StackKeys
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes
from stackd.manager.views.hazards.definitions import DefinedService, Definition
from stackd.manager.views.mirrors.sizes import GIB, known_bytes, mirror_key, size_with_room
from stackd.spec.deploy import JOB_MODES
from stackd.spec.extension.mirror import MIB, SMALLEST_MIRROR
from stackd.spec.hazards import Hazard, accepting_line
from stackd.spec.names import scoped

MANAGERS_NEEDED = 3
USABLE_SHARE = 0.95
"""The share of a mirror that its filesystem leaves for files, at most."""

_NODES_SHOWN = 3
_WITHOUT_MIRROR = "to deploy without a mirror, remove `volumes.mirror`"


class _Group(NamedTuple):
    """The services of one stack that share named volumes."""

    stack: str
    services: tuple[DefinedService, ...]
    volumes: frozenset[str]

    @property
    def asking(self) -> DefinedService:
        return max(self.services, key=lambda service: service.settings.mirror_bytes)

    @property
    def size_bytes(self) -> int:
        return self.asking.settings.mirror_bytes

    @property
    def name(self) -> str:
        return scoped(self.stack, self.asking.name)

    def hazard(self, code: str, message: str, *choices: str) -> Hazard:
        key = f"services.{self.asking.name}.x-stackd.volumes.mirror"
        return Hazard(code=code, subject=self.name, message=message, choices=choices, key=key)


def mirror_hazards(view: View, definitions: Sequence[Definition], notes: Iterable[StackKeys]) -> dict[str, list[Hazard]]:
    """Return the hazards of deploying some stacks together, by stack."""
    has_key = any(service.settings.mirror_bytes for definition in definitions for service in definition.services)
    if not (has_key or view.mirrors):
        return {}
    groups = [group for definition in definitions for group in _groups_of(definition)]
    changed = {definition.stack for definition in definitions}
    consenting = {name for keys in notes for name in keys.unmirrored}
    promised: Counter[NodeId] = Counter()
    hazards: defaultdict[str, list[Hazard]] = defaultdict(list)
    for group in groups:
        mirror = next(filter(None, map(view.mirror_of, sorted(group.volumes))), None)
        if mirror is None:
            hazards[group.stack] += _of_creation(view, group, promised)
        elif group.size_bytes:
            hazards[group.stack] += _of_growth(view, group, mirror)
        elif not _is_still_asked_for(view, mirror, groups, changed):
            hazards[group.stack] += _of_removal(view, group, mirror, consenting)
    return hazards


def _groups_of(definition: Definition) -> list[_Group]:
    groups: list[_Group] = []
    for service in definition.services:
        if volumes := frozenset(persistent_volumes(service.task)):
            linked = [group for group in groups if group.volumes & volumes]
            services = (*(other for group in linked for other in group.services), service)
            groups = [group for group in groups if group not in linked]
            groups.append(_Group(definition.stack, services, volumes.union(*(group.volumes for group in linked))))
    return groups


def _is_still_asked_for(view: View, mirror: Mirror, groups: Iterable[_Group], changed: Collection[str]) -> bool:
    if any(group.size_bytes and not group.volumes.isdisjoint(mirror.names) for group in groups):
        return True
    return any(member.submitted.settings.mirror_bytes for member in members_of(view, mirror) if member.stack not in changed)


def _of_removal(view: View, group: _Group, mirror: Mirror, consenting: Collection[str]) -> Iterator[Hazard]:
    members = (member for member in members_of(view, mirror) if member.stack == group.stack)
    had_key = [member.name for member in members if member.submitted.settings.mirror_bytes]
    names = {scoped(group.stack, service.name): service.name for service in group.services}
    if not had_key or not names.keys().isdisjoint(consenting):
        return
    key = names.get(had_key[0], group.services[0].name)
    stack = view.stacks.get(group.stack)
    listed = (name.removeprefix(scoped(group.stack, "")) for name in (stack.unmirrored if stack is not None else ()))
    yield Hazard(
        code="mirror.removed",
        subject=scoped(group.stack, key),
        message=f"without `volumes.mirror`, {describe_mirror(mirror)} would end, and one node would have all that data",
        choices=(
            f"to keep the mirror, set {mirror_key(mirror.size_bytes)} for {key}",
            f"to end it, which stops {scoped(group.stack, key)} once and keeps the data, "
            + accepting_line("unmirrored", (*listed, key)),
        ),
        key=f"services.{key}",
    )


def _of_growth(view: View, group: _Group, mirror: Mirror) -> Iterator[Hazard]:
    size_bytes = max(group.size_bytes, mirror.size_bytes)
    report = mirror.report_of(mirror.order.primary)
    if joining := group.volumes.difference(mirror.names):
        yield from _of_data(view, group, joining, size_bytes, report.used_bytes if report is not None else 0)
    if size_bytes == mirror.size_bytes:
        return
    for node_id in mirror.nodes:
        if node_id in view.nodes and (obstacle := why_no_room(view, node_id, size_bytes, mirror)) is not None:
            node = node_argument(view, node_id)
            message = f"{describe_mirror(mirror)} can't grow to {format_binary_size(size_bytes)} on {node}: {obstacle.message}"
            choices = (f"enlarge the disk of {node}", f"keep the size: {mirror_key(mirror.size_bytes)}")
            yield group.hazard("mirror.needs_space", message, *choices)


def _of_creation(view: View, group: _Group, promised: Counter[NodeId]) -> Iterator[Hazard]:
    """Yield what a new mirror lacks. `promised` has the space that the change's other mirrors take, and gets this one's."""
    if not group.size_bytes:
        return
    if any(service.submitted.settings.mirror_bytes for service in services_mounting(view, group.volumes)):
        return
    yield from _of_managers(view, group)
    if view.cluster is None or not view.cluster.encrypts_traffic:
        message = f"the mirror of {group.name} needs encrypted traffic between the nodes"
        yield group.hazard("mirror.needs_encryption", message, "run `stackd cluster update --encrypt-traffic`", _WITHOUT_MIRROR)
    yield from _of_data(view, group, group.volumes, group.size_bytes, 0)
    yield from _of_nodes(view, group, promised)


def _of_managers(view: View, group: _Group) -> Iterator[Hazard]:
    managers = sum(node.role is Role.MANAGER for node in view.nodes.values())
    lacking = MANAGERS_NEEDED - managers
    if lacking <= 0:
        return
    workers = (node.id for node in view.nodes.values() if node.role is not Role.MANAGER and not why_unavailable(view, node.id))
    promoted = sorted(node_argument(view, node_id) for node_id in workers)[:lacking]
    steps = [f"`stackd node promote {' '.join(promoted)}`"] if promoted else []
    if lacking > len(promoted):
        steps.append("`stackd node add USER@HOST --manager`" + (" for two more servers" if lacking - len(promoted) > 1 else ""))
    message = f"the mirror of {group.name} needs three managers to fail over, and the cluster has {managers}"
    yield group.hazard("mirror.needs_managers", message, f"run {', and '.join(steps)}", _WITHOUT_MIRROR)


def _of_data(view: View, group: _Group, volumes: Collection[str], size_bytes: int, used_bytes: int) -> Iterator[Hazard]:
    copies = [copy for name in sorted(volumes) for copy in copies_in_use(view, name)]
    joining_bytes = known_bytes(view, copies)
    data_bytes = used_bytes + joining_bytes
    if joining_bytes and data_bytes > USABLE_SHARE * size_bytes:
        message = (
            f"the data of {group.name} was last measured as {format_binary_size(data_bytes)}, "
            f"which doesn't fit into a mirror of {format_binary_size(size_bytes)}"
        )
        choices = [f"set {mirror_key(size_with_room(data_bytes))}"]
        backed_up = [copy for copy in copies if copy.backup is not None and copy.backup.size_bytes]
        if backed_up:
            largest = max(backed_up, key=lambda copy: known_bytes(view, [copy]))
            choices.append(f"if it has shrunk since its last backup, run `stackd volume backup {shlex.quote(largest.name)}`")
        yield group.hazard("mirror.too_small", message, *choices)


def _of_nodes(view: View, group: _Group, promised: Counter[NodeId]) -> Iterator[Hazard]:
    copies = [copy for name in sorted(group.volumes) for copy in copies_in_use(view, name) if copy.node_id in view.nodes]
    homes = list(dict.fromkeys(copy.node_id for copy in copies))
    if len(homes) > 1:
        return  # admission refuses that, and names the move
    obstacles = {node.id: _obstacles(view, group, node.id, promised[node.id]) for node in view.nodes.values()}
    # The node with the data must hold a copy. The others are taken by how little they lack.
    ranked = sorted(
        obstacles, key=lambda node_id: (node_id not in homes, _effort(obstacles[node_id]), promised[node_id], node_id)
    )
    pair = ranked[:2]
    promised.update(dict.fromkeys(pair, group.size_bytes))
    if len(pair) < 2:
        message = f"the mirror of {group.name} needs two nodes, and the cluster has {len(pair)}"
        yield group.hazard("mirror.needs_nodes", message, "run `stackd node add USER@HOST --manager`", _WITHOUT_MIRROR)
    for obstacle in dict.fromkeys(obstacle for node_id in pair for obstacle in obstacles[node_id]):
        nodes = [node_id for node_id in ranked if obstacle in obstacles[node_id]][:_NODES_SHOWN]
        names = ", ".join(sorted(node_argument(view, node_id) for node_id in nodes))
        message = f"the mirror of {group.name} needs two nodes, and {names} can't hold a copy: {obstacle.message}"
        choices = [f"for {names}, {obstacle.hint}"]
        code = "mirror.needs_drbd" if obstacle.kind is ObstacleKind.SUPPORT else "mirror.needs_nodes"
        if obstacle.kind is ObstacleKind.SPACE:
            code = "mirror.needs_space"
            choices = [f"enlarge the disk of {names}"]
            if fitting := _fitting_size(view, group, pair, promised):
                choices.append(f"set {mirror_key(fitting)}")
        yield group.hazard(code, message, *choices, _WITHOUT_MIRROR)


def _obstacles(view: View, group: _Group, node_id: NodeId, promised_bytes: int) -> list[CopyObstacle]:
    """Return all that keeps a node from holding a copy, so that one round of remedies is enough."""
    obstacles = []
    unsupported = why_unsupported(view, node_id)
    if unsupported is not None and unsupported.kind is ObstacleKind.SUPPORT:  # the cluster's encryption has its own hazard
        obstacles.append(unsupported)
    is_measured = not obstacles or _free_bytes(view, node_id) > 0
    if is_measured and (lack := why_no_room(view, node_id, group.size_bytes + promised_bytes)):
        obstacles.append(lack)
    if unfit := why_unmet(view, _demands(view, group, node_id), node_id):
        obstacles.append(_unfitness(view, node_id, unfit))
    return obstacles


def _unfitness(view: View, node_id: NodeId, unfit: str) -> CopyObstacle:
    node = view.nodes.get(node_id)
    why = why_unavailable(view, node_id)
    if not why:
        return CopyObstacle(ObstacleKind.SERVICES, unfit, "change the service's constraints or reservations, or add a node")
    hint = "bring it back, or add a node"
    if node is not None and node.availability is not Availability.ACTIVE:
        hint = f"run `stackd node update --availability active {node_argument(view, node_id)}`"
    return CopyObstacle(ObstacleKind.UNAVAILABLE, f"it {why}", hint)


def _demands(view: View, group: _Group, node_id: NodeId) -> Iterator[Demand]:
    """Yield the tasks that a node must take on. One that runs there already has its room."""
    for defined in group.services:
        name = scoped(group.stack, defined.name)
        service = view.service_named(name)
        tasks = view.each_task_of_service(service.id) if service is not None else ()
        present = {task.slot for task in tasks if task.node_id == node_id and is_live(task)}
        arriving = 0 if defined.settings.mode in JOB_MODES else max(0, defined.settings.replicas - len(present))
        yield Demand(name, defined.task, arriving, service)


def _effort(obstacles: Sequence[CopyObstacle]) -> tuple[bool, int]:
    """Rank a node. To install a package is easier than to change where a service may run."""
    return any(obstacle.kind is ObstacleKind.SERVICES for obstacle in obstacles), len(obstacles)


def _free_bytes(view: View, node_id: NodeId) -> int:
    status = view.node_statuses.get(node_id)
    support = status.description.mirror_support if status is not None else None
    return support.free_bytes if support is not None else 0


def _fitting_size(view: View, group: _Group, pair: Sequence[NodeId], promised: Counter[NodeId]) -> int:
    """Return a smaller size that holds the data, and takes half of what both nodes have free, or 0 if there is none."""
    size_bytes = min(_free_bytes(view, node_id) - promised[node_id] + group.size_bytes for node_id in pair) // 2
    size_bytes -= size_bytes % (GIB if size_bytes >= GIB else MIB)
    data_bytes = known_bytes(view, (copy for name in group.volumes for copy in copies_in_use(view, name)))
    if size_bytes < SMALLEST_MIRROR or data_bytes > USABLE_SHARE * size_bytes:
        return 0
    return 0 if any(why_no_room(view, node_id, size_bytes) for node_id in pair) else size_bytes

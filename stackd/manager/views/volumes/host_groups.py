"""Reports groups of services that are split across nodes, and data that a task leaves on its node when it moves. Read-only."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from stackd.api.views import ACT, KNOW, ProblemView, WarningView
from stackd.base.ids import NodeId
from stackd.engine.schedule.host_groups import HostGroups, TieKind
from stackd.engine.slots.slots import is_live
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.view import View
from stackd.engine.state.volumes.disposable import disposable_targets
from stackd.engine.state.volumes.outside_data import data_in, describe_folders
from stackd.engine.state.volumes.persistent_volumes import is_folder, writable_folders
from stackd.engine.state.volumes.replica_containers import container_with_data
from stackd.manager.core.lookup import node_name
from stackd.manager.views.placements import describe_placement
from stackd.spec.stack import TaskSpec
from stackd.spec.stack.service import HostFolders
from stackd.spec.volumes.mount_kinds import MountKind, mount_kind

_EFFECTS = {
    TieKind.BRIDGE: (ACT, "they can't reach each other on it"),
    TieKind.FOLDER: (KNOW, "they don't see each other's files, unless the folder is on a file server"),
    TieKind.VOLUME: (KNOW, "each node has its own copy, so they don't see each other's files"),
}


def split_group_problems(view: View, stacks: Iterable[str] | None = None) -> Iterator[ProblemView]:
    """Yield a problem for each network, folder or volume of one host whose services are on different nodes."""
    if len(view.nodes) < 2:
        return
    groups, names = HostGroups(view), (one.name for one in view.stacks.values()) if stacks is None else stacks
    for stack in sorted(names):
        for kind, name, members in (tie for tie in groups.ties_of(stack) if tie.kind in _EFFECTS):
            placed = {one: nodes for one, _ in members if (nodes := frozenset(view.ledger.live_tasks_by_node(one.id)))}
            if len(set(placed.values())) < 2:
                continue
            level, effect = _EFFECTS[kind]
            main = Counter(sorted(node for nodes in placed.values() for node in nodes)).most_common(1)[0][0]
            own = describe_placement(view, {one.name: nodes for one, nodes in placed.items() if one.stack == stack})
            others = ", and services of other stacks" if any(one.stack != stack for one in placed) else ""
            yield ProblemView(
                level=level,
                kind="warning",
                code="schedule.group_split",
                subject=name,
                stack=stack,
                what=f"the services that share the {kind} {name} are on different nodes ({own}{others})",
                why=effect,
                next=f"constrain them to the node with their data, such as `node.hostname == {node_name(view, NodeId(main))}`"
                + (", or remove `driver: bridge`" if kind is TieKind.BRIDGE else ""),
            )


def placement_warnings(before: View, after: View, stacks: set[str]) -> Iterator[WarningView]:
    """Yield the warnings of a plan about split groups, and about the data that its tasks leave behind."""
    yield from (WarningView(message=f"{one.what}: {one.why}", hint=one.next) for one in split_group_problems(after, stacks))
    services = (one for stack in stacks for one in before.services_of_stack(stack))
    for line in data_left_behind(before, after, (task for one in services for task in before.each_task_of_service(one.id))):
        yield WarningView(message=line, hint="copy the data first, or keep the service on its node with a constraint")


def data_left_behind(before: View, after: View, tasks: Iterable[Task]) -> tuple[str, ...]:
    """Describe the host folders and anonymous volumes of those `tasks` whose slots are on another node `after` a change."""
    lines = set()
    for task in tasks:
        service, row = before.services.get(task.service_id), before.specs.get(task.spec)
        if service is None or row is None or not (task.slot and task.node_id and is_live(task)) or service.iteration:
            continue
        if data := ", ".join(_movable_data(before, service, task, row.spec)):
            nodes = {one.node_id for one in after.tasks_in_slots(service.id, {slot_key(task)}) if one.node_id and is_live(one)}
            if nodes - {task.node_id}:
                lines.add(f"{service.name} moves to another node, and leaves on {node_name(before, task.node_id)}: {data}")
    return tuple(sorted(lines))


def _movable_data(view: View, service: Service, task: Task, spec: TaskSpec) -> Iterator[str]:
    """Describe what a task has on its node besides named volumes."""
    found = view.status_of(task.id).data
    disposable = disposable_targets(view, service, spec, task.slot)
    if service.settings.host_folders is not HostFolders.SYNCED:
        reported = {mount.name for mount in found}
        for path, mount in writable_folders(spec).items():
            if mount.target not in disposable and path in reported:
                yield f"the host folder {path}"
    targets = [mount.target for mount in spec.container.mounts if mount_kind(mount) is MountKind.ANONYMOUS_VOLUME]
    targets += (one.target for one in found if not is_folder(one.name))
    yield from (f"the anonymous volume at {target}" for target in dict.fromkeys(targets) if target not in disposable)
    if (container := container_with_data(view, service, task)) is not None:
        yield f"its container with {describe_folders(data_in(container, service))}"

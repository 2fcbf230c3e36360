"""Lists the tasks that `stackd node update` stops for a drain only with consent, even in a script. Read-only.

These are databases, which take other services down with them, and tasks with data that no stack file declares, whose owners may
not know that they can't move. Any other task that a named volume, a host folder or its constraints keep there is left out.
"""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.control.plans import DrainStopView
from stackd.base.ids import NodeId
from stackd.engine.orchestrate.drain_order import can_move, has_dependents
from stackd.engine.schedule.fit import why_unfit
from stackd.engine.schedule.volume_affinity import way_to_move
from stackd.engine.slots.ordering.members import members_of
from stackd.engine.slots.ordering.stop_order import runs_program
from stackd.engine.slots.slots import is_live, is_lost, spec_of
from stackd.engine.slots.volumes.watched_data import has_known_database
from stackd.engine.state.images.image_pins import runs_known_store
from stackd.engine.state.model import Service, Task
from stackd.engine.state.routes.lookups import routes_of
from stackd.engine.state.status import Volume
from stackd.engine.state.values.layers import DataFolder
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import copy_on, node_argument
from stackd.engine.state.volumes.outside_data import containers_with_data
from stackd.engine.state.volumes.service_data import ServiceData
from stackd.engine.state.volumes.task_data import DataKind, holder_of, is_pinned, kind_of, pinning_data
from stackd.manager.views.hazards.data_choices import way_to_make_movable
from stackd.manager.views.mirrors.losses import can_switch_over
from stackd.spec.stack import TaskSpec, WhenLost

_MAY_START_EMPTY = "if the files may be lost, set `x-stackd: {volumes: {when_lost: empty}}`"


def stopped_databases(view: View, node_id: NodeId) -> tuple[str, ...]:
    """Return the names of the running tasks of databases that can't leave a node, and for which no other member answers."""
    names = set()
    for task in view.tasks_of_node(node_id):
        service = view.services.get(task.service_id)
        if service is None or service.iteration or not is_live(task) or not runs_program(view, task):
            continue
        if can_switch_over(view, task):
            continue
        if _is_database(view, service, task) and not can_move(view, task) and not _runs_elsewhere(view, service, task):
            names.add(f"{service.name}.{task.slot}" if task.slot else service.name)
    return tuple(sorted(names))


def _is_database(view: View, service: Service, task: Task) -> bool:
    """Return True if a task mounts a known database's files, or has data of its own and is a known store or has dependents."""
    spec = spec_of(view, task.spec)
    if has_known_database(view, service, spec):
        return True
    if not is_pinned(view, task) or not ServiceData.of_task(view, service, task).exclusive:
        return False
    return runs_known_store(spec.container) or (has_dependents(view, service) and not routes_of(view, service))


def _runs_elsewhere(view: View, service: Service, task: Task) -> bool:
    """Return True if another node runs a member of a task's replicated system, or a task of its global service."""
    others = [other for member in members_of(view, service).all for other in member.serving]
    if not task.slot:
        others += (other for other in view.each_task_of_service(service.id) if is_live(other) and runs_program(view, other))
    return any(other.node_id != task.node_id for other in others)


def drain_stops(view: View, node_id: NodeId) -> tuple[DrainStopView, ...]:
    """Return the anonymous volumes, and the data in containers, that alone keep a replica on a node."""
    stops: list[DrainStopView] = []
    for task in filter(is_live, view.tasks_of_node(node_id)):
        service = view.services.get(task.service_id)
        if service is None or not task.slot or service.iteration or service.one_off is not None:
            continue
        if service.settings.when_lost is not WhenLost.EMPTY and not is_lost(view, task):
            stops += _stops_of(view, service, task)
    return tuple(sorted(set(stops), key=lambda stop: (stop.task, stop.data)))


def _stops_of(view: View, service: Service, task: Task) -> Iterator[DrainStopView]:
    spec = spec_of(view, task.spec)
    copies = [copy_on(view, name, task.node_id) for name in pinning_data(view, service, spec, task.slot)]
    if any(kind_of(copy) is not DataKind.ANONYMOUS for copy in copies if copy.holders):
        return
    containers = [
        held for held in containers_with_data(view, service) if (held.slot, held.node_id) == (task.slot, task.node_id)
    ]
    copies = [copy for copy in copies if holder_of(service, task) in copy.holders]
    if not (copies or containers):
        return
    others = sorted(node.id for node in view.nodes.values() if node.id != task.node_id)
    destination = next((other for other in others if not why_unfit(view, [service], other, {holder_of(service, task)})), None)
    if destination is None:
        return
    name = f"{service.name}.{task.slot}"
    for copy in copies:
        choices = (_way_to_move(view, copy, destination), _way_to_lose(spec, copy))
        yield DrainStopView(task=name, data=f"the anonymous volume at {copy.target}", choices=choices, volume=copy.name)
    for container in containers:
        for folder in container.folders:
            choices = (way_to_make_movable(folder), _MAY_START_EMPTY)
            yield DrainStopView(task=name, data=_describe_folder(folder), choices=choices)


def _way_to_move(view: View, copy: Volume, destination: NodeId) -> str:
    way = way_to_move(view, copy, node_argument(view, destination))
    if view.cluster is not None and not view.cluster.backup_targets:
        return f"add a backup target with `stackd backup target add`, then {way}"
    return way


def _way_to_lose(spec: TaskSpec, copy: Volume) -> str:
    if spec.lifecycle:  # under Compose's rules, `disposable` releases no volume that is already kept
        return _MAY_START_EMPTY
    return f"if the files may be lost, set `x-stackd: {{volumes: {{disposable: [{copy.target}]}}}}`"


def _describe_folder(folder: DataFolder) -> str:
    if folder.database:
        return f"the database {folder.database} in its container"
    if folder.has_database:
        return f"the database in its container's {folder.path}"
    return f"the uploads in its container's {folder.path}"

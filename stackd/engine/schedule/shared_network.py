"""Schedules the tasks of a service with `network_mode: service:NAME` on the node of a running task of the service NAME (the
owner), whose network namespace they share.

A task stays bound to that one task. Its node stops it when the owner's task ends (`agent.tasks.shared_networks`), and its
replacement is scheduled here again. The service's `depends_on` names the owner, so each change of the owner causes a retry.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

import msgspec

from stackd.base.ids import NodeId, TaskId
from stackd.engine.schedule.placement import PlacementFailure
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.slots.slots import DesiredSpec, node_matches, spec_of
from stackd.engine.slots.volumes.locations import volume_affinity_of
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability, NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.task_data import pinning_data
from stackd.spec.stack import TaskSpec

NO_NETWORK_OWNER = "schedule.network_owner"


@dataclass(slots=True)
class NetworkOwners:
    """The tasks to schedule for a service with `network_mode: service:NAME`. `owners` has the task whose network namespace each
    of `tasks` will share, and to whose node it is bound. `blocked` has the tasks that must wait, with the reason.
    """

    tasks: list[Task]
    name: str = ""
    owners: dict[TaskId, TaskId] = field(default_factory=dict)
    blocked: dict[TaskId, PlacementFailure] = field(default_factory=dict)

    def explain(self, task: Task, failure: PlacementFailure) -> PlacementFailure:
        """Extend a scheduling failure's message for a task that could only run on the node of the task whose network namespace
        it shares.
        """
        return (
            replace(failure, message=f"must run beside {self.name}: {failure.message}") if task.id in self.owners else failure
        )


def find_network_owners(view: View, service: Service, spec: TaskSpec, tasks: Sequence[Task]) -> NetworkOwners:
    """Choose the task whose network namespace each of `tasks` is to share. For a task that is already bound to a node, the
    chosen task must run on that node.
    """
    if not spec.network_of:
        return NetworkOwners(list(tasks))
    found = NetworkOwners([], view.full_service_name(service.stack, spec.network_of))
    owner = view.service_named(found.name)
    running = _joinable_tasks(view, owner) if owner is not None and owner.stack == service.stack else []
    by_node = {task.node_id: task for task in reversed(running)}
    for task in tasks:
        if (chosen := by_node.get(task.node_id) if task.node_id else next(iter(running), None)) is not None:
            found.tasks.append(msgspec.structs.replace(task, node_id=chosen.node_id))
            found.owners[task.id] = chosen.id
        else:
            message = f"waits for a running task of {found.name}{' on its node' if running else ''}, to share its network"
            found.blocked[task.id] = PlacementFailure(NO_NETWORK_OWNER, message, lacks_room=False)
    return found


def beside_network_users(view: View, service: Service, spec: TaskSpec, tasks: list[Task]) -> tuple[TaskSpec, list[Task]]:
    """Restrict the placement of a service whose network namespace other services share (`network_mode: service:NAME`), and
    return the adjusted spec and tasks. The node must have those services' volumes and satisfy their constraints. A requirement
    that no available node meets is ignored.
    """
    if service.settings.replicas != 1:
        return spec, tasks
    for user in view.dependents_of(service):
        needs = view.specs.get(user.spec)
        if (
            needs is None
            or not needs.spec.network_of
            or view.full_service_name(user.stack, needs.spec.network_of) != service.name
        ):
            continue
        placement = msgspec.structs.replace(
            spec.placement, constraints=(*spec.placement.constraints, *needs.spec.placement.constraints)
        )
        narrowed = msgspec.structs.replace(spec, placement=placement)
        if any(_suits(view, narrowed, node.id) for node in view.nodes.values()):
            spec = narrowed
        affinity = (
            volume_affinity_of(view, user, tasks[0], pinning_data(view, user, needs.spec, tasks[0].slot)) if tasks else None
        )
        if affinity is not None and _suits(view, spec, affinity.copy.node_id):
            tasks = [task if task.node_id else msgspec.structs.replace(task, node_id=affinity.copy.node_id) for task in tasks]
    return spec, tasks


def _suits(view: View, spec: TaskSpec, node_id: NodeId) -> bool:
    node, status = view.nodes.get(node_id), view.node_statuses.get(node_id)
    if node is None or status is None or node.availability is not Availability.ACTIVE or status.state is not NodeState.READY:
        return False
    return node_matches(view, spec, node_id)


def _joinable_tasks(view: View, owner: Service) -> list[Task]:
    """Return the running tasks of the service `owner` whose network namespace other tasks may join, ordered by slot. Tasks that
    an update is about to replace are left out. The host's network is never shared in this way, because that would bypass the
    allowlist for host access.
    """
    wanted, is_updating = DesiredSpec(view, owner), active_rollout(view, owner) is not None
    tasks = [
        task
        for task in view.each_task_of_service(owner.id)
        if task.desired <= TaskState.COMPLETE
        and view.status_of(task.id).state is TaskState.RUNNING
        and (not is_updating or wanted.is_up_to_date(task))
        and not task.network_task
        and all(one.network != "host" for one in spec_of(view, task.spec).networks)
    ]
    return sorted(tasks, key=lambda task: (task.slot, -task.version, task.id))

"""The scheduling stage: groups the pending tasks, places each group on nodes, and writes the assignments.

A task that cannot be placed stays PENDING with a reason code and a message. It is retried when a node changes or capacity is
freed, never on a timer.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from itertools import batched

import msgspec

from stackd.base.ids import NodeId, ServiceId, SpecDigest, TaskId
from stackd.engine.orchestrate.fill import UNPLACED_MAX
from stackd.engine.schedule.awaited_nodes import with_awaited_nodes
from stackd.engine.schedule.container_affinity import ContainerAffinities
from stackd.engine.schedule.external_gate import explain_external, find_external_volumes, nodes_lacking
from stackd.engine.schedule.group_order import TaskGroups, most_constrained_first
from stackd.engine.schedule.home_nodes import pinned_to_home_nodes
from stackd.engine.schedule.host_groups import HostGroups
from stackd.engine.schedule.member_addresses import with_member_addresses
from stackd.engine.schedule.mirror_gate import with_mirror_affinities
from stackd.engine.schedule.network_drivers import network_drivers
from stackd.engine.schedule.node_set import NodeSet, reusable_resources
from stackd.engine.schedule.path_ranks import rank_by_paths
from stackd.engine.schedule.placement import PlacementFailure, TaskGroup, place
from stackd.engine.schedule.restore_gate import hold_for_restores
from stackd.engine.schedule.shared_network import beside_network_users, find_network_owners
from stackd.engine.schedule.start_conditions import PendingTasks, blocked_tasks
from stackd.engine.schedule.stop_first_fallback import fall_back_to_stop_first
from stackd.engine.schedule.volume_affinity import (
    explain_affinity,
    pinned_to_volume_node,
    release_lost_volumes,
    volume_affinities,
)
from stackd.engine.schedule.writer_gate import hold_second_databases
from stackd.engine.slots.slot_set import task_name
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.slots.volumes.data_guard import nodes_with_later_data
from stackd.engine.slots.volumes.locations import hold_volumes, leave_disposable_volumes, nodes_with_stale_copies
from stackd.engine.slots.volumes.shared_files import binding_volumes, copies_with_files
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.faults import Guard
from stackd.engine.state.indexes.resources import Generic
from stackd.engine.state.model import Service, Task
from stackd.engine.state.services.member_groups import has_members
from stackd.engine.state.services.task_waits import EXCUSED
from stackd.engine.state.status import Volume
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import ACTIVE
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_scope import returning_volumes
from stackd.engine.state.volumes.missing_volumes import is_missing
from stackd.engine.state.volumes.slot_volumes import task_volumes
from stackd.engine.state.volumes.task_data import pinning_data
from stackd.spec.stack import TaskSpec

BATCH_SIZE = 200
"""Number of tasks that the scheduler assigns before it checks again whether the Raft log entry being built is full."""


def schedule_tasks(draft: Draft, dirty: Dirty, guard: Guard) -> None:
    """Assign the pending tasks of the services being reconciled to nodes."""
    groups = _groups(draft, dirty)
    if not groups:
        return
    changed = len(draft.changed(Volume))
    for (service_id, _), tasks in groups.items():
        guard(service_id, partial(release_lost_volumes, draft, service_id, tasks))
    if len(draft.changed(Volume)) > changed:
        dirty.mark_waiting(task.service_id for task in draft.waiting_tasks())
        groups = _groups(draft, dirty)
    nodes, ties = NodeSet(draft), HostGroups(draft)
    unplaced = {service_id: draft.number_unplaced(service_id) for service_id, _ in groups}
    copies = _changed_copies(draft)
    for (service_id, digest), tasks in groups.items():
        guard(service_id, partial(_assign_group, draft, service_id, digest, tasks, nodes, ties))
    _retry_volume_users(draft, {copy.name for copy in _changed_copies(draft) - copies})
    for service_id, number in unplaced.items():
        if number >= UNPLACED_MAX > draft.number_unplaced(service_id):
            draft.unfilled[service_id] = None  # task creation was paused while this many tasks were pending


def _changed_copies(draft: Draft) -> set[Volume]:
    return {copy for key in draft.changed(Volume) if (copy := draft.volumes.get(key)) is not None}


def _retry_volume_users(draft: Draft, volumes: set[str]) -> None:
    """Schedule the pending tasks that mount any of `volumes` again in the next step. Another task has just been assigned with
    those volumes, which pins them to its node.
    """
    for task in draft.waiting_tasks() if volumes else ():
        if not volumes.isdisjoint(task_volumes(draft, task)):
            draft.unfilled[task.service_id] = None


def _groups(draft: Draft, dirty: Dirty) -> TaskGroups:
    """Group the pending tasks by service and spec, in the order in which they are placed."""
    waiting = [
        task
        for task in draft.waiting_tasks()
        if is_live(task) and task.service_id in dirty.services and task.id not in dirty.unaddressed
    ]
    waiting.sort(key=lambda task: (task.created_at, task.service_id, task.slot, task.id))
    groups: TaskGroups = {}
    for task in waiting:
        groups.setdefault((task.service_id, task.spec), []).append(task)
    return most_constrained_first(draft, groups)


def _assign_group(
    draft: Draft, service_id: ServiceId, digest: SpecDigest, tasks: list[Task], nodes: NodeSet, ties: HostGroups
) -> None:
    service = draft.services.get(service_id)
    if service is None or service.frozen:
        return
    nodes.start_group(service, digest)
    spec = spec_of(draft, digest)
    path_ranks = rank_by_paths(draft, service, spec)
    for volumes, batch in _by_data(draft, service, spec, _batches(draft, service_id, tasks)):
        missing = tuple(name for name in volumes if is_missing(draft, name))
        discounts = {task.id: found for task in batch if (found := reusable_resources(draft, service, task)) is not None}
        affinities = with_mirror_affinities(draft, spec, batch, volume_affinities(draft, service, batch, volumes))
        containers = ContainerAffinities(draft, service, batch, affinities)
        blocked = blocked_tasks(PendingTasks(draft, service, spec, batch, volumes, affinities, containers))
        pinned = [pinned_to_volume_node(task, affinities.get(task.id)) for task in batch if task.id not in blocked]
        pinned = [containers.pinned(task) for task in pinned]
        narrowed, pinned = beside_network_users(draft, service, spec, pinned)
        shared = find_network_owners(draft, service, spec, pinned)
        avoids = nodes_with_stale_copies(draft, tuple(name for name in volumes if name not in missing))
        if volumes and batch[0].spec != service.spec:  # replicas of an earlier version, during a failed update
            avoids |= nodes_with_later_data(draft, service, spec) - {task.node_id for task in pinned}
        external = find_external_volumes(draft, service, volumes)
        avoids |= nodes_lacking(draft, external)
        group = TaskGroup(
            service=service,
            spec=narrowed,
            tasks=shared.tasks,
            network_drivers=network_drivers(draft, spec),
            avoids=avoids,
            beside={
                task.id: old.node_id
                for task in batch
                if task.order is None and task.id not in discounts and (old := draft.tasks.get(task.replaces)) and is_live(old)
            },
            path_ranks=path_ranks,
            are_members=bool(path_ranks) and has_members(draft, service),
        )
        group = replace(group, tasks=pinned_to_home_nodes(draft, ties, nodes, group))
        placements = place(group, nodes, discounts)
        for task in pinned:
            if task.id in placements.unplaced:
                placements.unplaced[task.id] = explain_external(draft, service, task, external, placements.unplaced[task.id])
        placements.unplaced |= blocked | shared.blocked
        if placements.unplaced:
            fall_back_to_stop_first(draft, group, nodes, placements)
        hold_for_restores(draft, missing, placements)
        hold_second_databases(draft, service, spec, batch, placements)
        for task in batch:
            if task.id in placements.assigned:
                given, owner = placements.given.get(task.id, ()), shared.owners.get(task.id, TaskId(""))
                assigned = _assign_task(draft, service, task, placements.assigned[task.id], given, owner)
                leave_disposable_volumes(draft, service, assigned)
                hold_volumes(draft, service, assigned, task_volumes(draft, task))
        refused = []
        for task in batch:
            if (failure := placements.unplaced.get(task.id)) is not None:
                failure = shared.explain(task, failure)
                explained = containers.explain(task, failure) or explain_affinity(draft, affinities.get(task.id), failure)
                refused.append((task, explained))
        _mark_pending(draft, service, refused)


def _by_data(
    view: View, service: Service, spec: TaskSpec, batches: Iterator[list[Task]]
) -> Iterator[tuple[tuple[str, ...], list[Task]]]:
    """Split each batch into the tasks that need data of the same names, and yield those with the names."""
    for batch in batches:
        parts: dict[tuple[str, ...], list[Task]] = {}
        for task in batch:
            needed = (*pinning_data(view, service, spec, task.slot), *returning_volumes(view, service, spec, task.slot))
            parts.setdefault(tuple(dict.fromkeys(needed)), []).append(task)
        # Replicas that are pinned go first, so that a new one doesn't take their place.
        held = {names: any(copy.holders for name in names for copy in view.copies_of(name)) for names in parts}
        for names, tasks in sorted(parts.items(), key=lambda part: (not held[part[0]], -len(part[0]))):
            if len(tasks) > 1 and _needs_first_copy(view, service, spec):
                yield names, tasks[:1]
                yield names, tasks[1:]
            else:
                yield names, tasks


def _needs_first_copy(view: View, service: Service, spec: TaskSpec) -> bool:
    """Return True if replicas share a volume that has no node yet. The first one's node then pins the others."""
    return any(not copies_with_files(view, service, name) for name in binding_volumes(view, service, spec).values())


def _batches(draft: Draft, service_id: ServiceId, tasks: list[Task]) -> Iterator[list[Task]]:
    """Yield batches of tasks to schedule: first those already in the Raft log entry being built, then as many others as fit
    into it.
    """
    fresh = [task for task in tasks if task.id in draft.changed(Task)]
    if fresh:
        yield fresh
    rest = [task for task in tasks if task.id not in draft.changed(Task)]
    yield from draft.budgeted(service_id, [list(batch) for batch in batched(rest, BATCH_SIZE)])


def _assign_task(draft: Draft, service: Service, task: Task, node_id: NodeId, given: Generic, network_task: TaskId) -> Task:
    task = draft.tasks.get(task.id) or task  # the allocator may have added addresses since the task was created
    task = msgspec.structs.replace(task, node_id=node_id, generic=given, network_task=network_task)
    task = with_member_addresses(draft, service, task)
    draft.put(task)
    status = draft.status_of(task.id)
    if status.reason in EXCUSED and (rollout := draft.rollouts.get(task.service_id)) and rollout.state in ACTIVE:
        draft.put(msgspec.structs.replace(rollout, progress_at=draft.now))
    draft.put(
        msgspec.structs.replace(
            status, state=TaskState.ASSIGNED, at=draft.now, message="assigned to a node", error="", reason=""
        )
    )
    return task


def _mark_pending(draft: Draft, service: Service, refused: list[tuple[Task, PlacementFailure]]) -> None:
    """Mark tasks as pending with the reason why they cannot be placed, and emit one event for the service."""
    refused = [(task, with_awaited_nodes(draft, service, failure)) for task, failure in refused]
    is_new_failure = False
    for task, failure in refused:
        status = draft.status_of(task.id)
        is_new_failure = is_new_failure or not status.reason
        draft.put(
            msgspec.structs.replace(
                status,
                state=TaskState.PENDING,
                at=status.at if status.state is TaskState.PENDING else draft.now,
                message="waiting for a node",
                error=failure.message,
                reason=failure.code,
            )
        )
    if is_new_failure:
        task, failure = refused[0]
        others = f" (and {len(refused) - 1} more)" if len(refused) > 1 else ""
        draft.event("task.unplaceable", task_name(service, task) + others, failure.message, stack=service.stack)

"""The scheduling stage: groups the pending tasks, places each group on nodes, and writes the assignments.

A task that cannot be placed stays PENDING with a reason code and a message. It is retried when a node changes or capacity is
freed, never on a timer.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

import msgspec

from stackd.base.ids import NodeId, ServiceId, SpecDigest
from stackd.engine.schedule.accounts import Accounts, discount_of
from stackd.engine.schedule.give_way import give_way
from stackd.engine.schedule.homes import homes_of, kept_out_of, let_go_of_lost, sent_home, verdict_on
from stackd.engine.schedule.placement import Group, Verdict, place
from stackd.engine.slots.fill import UNPLACED_MAX
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.slots.tasks import task_name
from stackd.engine.slots.volumes import hold, kept_volumes, stale_on
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import NODE_LOCAL, OVERLAY, Service, Task
from stackd.engine.state.resources import Generic
from stackd.engine.state.status import Volume
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.view import View
from stackd.spec.stack import TaskSpec

PART = 200
"""Number of tasks that are placed between checks of the log entry's size."""

Guard = Callable[[ServiceId, Callable[[], None]], None]
"""Type of a function that runs work for one service and isolates its failure from the other services."""


def assign(draft: Draft, dirty: Dirty, guard: Guard) -> None:
    """Assign the pending tasks of the dirty services to nodes."""
    groups = _groups(draft, dirty)
    if not groups:
        return
    changed = len(draft.changed(Volume))
    for (service_id, digest), tasks in groups.items():
        guard(service_id, partial(let_go_of_lost, draft, service_id, digest, tasks))
    if len(draft.changed(Volume)) > changed:
        dirty.mark_waiting(task.service_id for task in draft.waiting_tasks())
        groups = _groups(draft, dirty)
    accounts = Accounts(draft)
    unplaced = {service_id: draft.number_unplaced(service_id) for service_id, _ in groups}
    for (service_id, digest), tasks in groups.items():
        guard(service_id, partial(_assign_group, draft, service_id, digest, tasks, accounts))
    for service_id, number in unplaced.items():
        if number >= UNPLACED_MAX > draft.number_unplaced(service_id):
            draft.unfilled[service_id] = None  # task creation was paused while this many tasks were pending


def _groups(draft: Draft, dirty: Dirty) -> dict[tuple[ServiceId, SpecDigest], list[Task]]:
    """Group the pending tasks by service and spec, starting with the service that has the oldest task."""
    waiting = [
        task
        for task in draft.waiting_tasks()
        if is_live(task) and task.service_id in dirty.services and task.id not in dirty.unaddressed
    ]
    waiting.sort(key=lambda task: (task.created_at, task.service_id, task.slot, task.id))
    groups: dict[tuple[ServiceId, SpecDigest], list[Task]] = {}
    for task in waiting:
        groups.setdefault((task.service_id, task.spec), []).append(task)
    return groups


def _assign_group(draft: Draft, service_id: ServiceId, digest: SpecDigest, tasks: list[Task], accounts: Accounts) -> None:
    service = draft.services.get(service_id)
    if service is None or service.frozen:
        return
    accounts.count_for(service, digest)
    spec = spec_of(draft, digest)
    volumes = kept_volumes(spec)
    for part in _parts(draft, service_id, tasks):
        discounts = {task.id: found for task in part if (found := discount_of(draft, service, task)) is not None}
        homes = homes_of(draft, service, part, volumes)
        kept_out = kept_out_of(draft, part, homes)
        group = Group(
            service=service,
            spec=spec,
            tasks=[sent_home(task, homes.get(task.id)) for task in part if task.id not in kept_out],
            network_drivers=network_drivers(draft, spec),
            avoids=stale_on(draft, volumes),
        )
        placements = place(group, accounts, discounts)
        placements.unplaced |= kept_out
        if placements.unplaced:
            give_way(draft, group, accounts, placements)
        for task in part:
            if task.id in placements.assigned:
                assigned = _assign_task(draft, task, placements.assigned[task.id], placements.given.get(task.id, ()))
                hold(draft, service, assigned, volumes)
        _leave_waiting(
            draft,
            service,
            [
                (task, verdict_on(draft, homes.get(task.id), placements.unplaced[task.id]))
                for task in part
                if task.id in placements.unplaced
            ],
        )


def _parts(draft: Draft, service_id: ServiceId, tasks: list[Task]) -> Iterator[list[Task]]:
    """Yield batches of tasks to place: first those already in this log entry, then as many others as fit into it."""
    fresh = [task for task in tasks if task.id in draft.changed(Task)]
    if fresh:
        yield fresh
    rest = [task for task in tasks if task.id not in draft.changed(Task)]
    yield from draft.budgeted(service_id, [rest[at : at + PART] for at in range(0, len(rest), PART)])


ENCRYPTED = "encrypted"
"""Pseudo network driver that a node advertises if it supports encrypted networks."""


def network_drivers(view: View, spec: TaskSpec) -> list[str]:
    """Return the network drivers that a node needs for a spec, excluding those built into stackd or present on every node."""
    specs = [row.spec for one in spec.networks if (row := view.networks.get(one.network)) is not None]
    drivers = {one.driver for one in specs} - {OVERLAY, *NODE_LOCAL}
    return sorted(drivers | ({ENCRYPTED} if any(one.is_encrypted for one in specs) and anybody_encrypts(view) else set()))


def anybody_encrypts(view: View) -> bool:
    """Return True if any node supports encrypted networks.

    If so, tasks on such networks are scheduled only on those nodes. Otherwise encrypted networks are local to each node.
    """
    return any(f"network:{ENCRYPTED}" in status.description.features for status in view.node_statuses.values())


def _assign_task(draft: Draft, task: Task, node_id: NodeId, given: Generic) -> Task:
    task = draft.tasks.get(task.id) or task  # the allocator may have added addresses since the task was created
    task = msgspec.structs.replace(task, node_id=node_id, generic=given)
    draft.put(task)
    status = draft.status_of(task.id)
    draft.put(
        msgspec.structs.replace(
            status, state=TaskState.ASSIGNED, at=draft.now, message="assigned to a node", error="", reason=""
        )
    )
    return task


def _leave_waiting(draft: Draft, service: Service, refused: list[tuple[Task, Verdict]]) -> None:
    """Mark tasks as pending with the reason why they cannot be placed, and emit one event for the service."""
    news = False
    for task, verdict in refused:
        status = draft.status_of(task.id)
        news = news or not status.reason
        draft.put(
            msgspec.structs.replace(
                status,
                state=TaskState.PENDING,
                at=status.at if status.state is TaskState.PENDING else draft.now,
                message="waiting for a node",
                error=verdict.sentence,
                reason=verdict.code,
            )
        )
    if news:
        task, verdict = refused[0]
        others = f" (and {len(refused) - 1} more)" if len(refused) > 1 else ""
        draft.event("task.unplaceable", task_name(service, task) + others, verdict.sentence, stack=service.stack)

"""The order of a drain: services that can move do so before those that they depend on stop (design/releases).

Many programs connect at their start, so a replacement can start only while its database still runs. Dependents are found
through `depends_on` and the `needs` of stacks. Every wait has an end, and none is for a dependent that can't move.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from stackd.base.ids import NodeId
from stackd.base.time import MINUTE, Duration, Instant, after
from stackd.engine.slots.nodes.task_moves import failed_move_replacement
from stackd.engine.slots.ordering.start_order import dependencies_of, reachable
from stackd.engine.slots.ordering.stop_order import databases_of, may_delay_eviction, runs_program, stays_for_database
from stackd.engine.slots.readiness import early_failure_end, is_checked, is_running_and_healthy, ready_at, stable_at
from stackd.engine.slots.slots import Slot, is_live, is_unplaceable, node_eviction_reason, node_matches, spec_of
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.releases.stack_needs import all_dependent_stacks, all_needed_stacks, dependent_stacks, needed_stacks
from stackd.engine.state.services.member_groups import has_members
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability
from stackd.engine.state.view import View
from stackd.engine.state.volumes.task_data import is_pinned

MOVE_ATTEMPTS = 3
"""Number of failed replacements after which a dependent counts as unable to move."""

MOVE_TIME = Duration(10 * MINUTE)
"""Time that a replacement gets to become ready if its service has no progress deadline."""

START_TIME_ALONE = Duration(MINUTE)
"""Time that a replacement gets to become ready while a service that it depends on has no node. It may be waiting for that."""


class AwaitedMove(NamedTuple):
    """A dependent's replica that is leaving a drained node. Time alone ends the wait at `until`, unless that is 0."""

    service: Service
    until: Instant = Instant(0)


def can_move(view: View, task: Task) -> bool:
    """Return True if neither its mode, its data nor its constraints keep a task from all other nodes that accept tasks."""
    if not task.slot or is_pinned(view, task):
        return False
    spec = spec_of(view, task.spec)
    others = (node.id for node in view.nodes.values() if node.id != task.node_id and node.availability is Availability.ACTIVE)
    return any(not node_eviction_reason(view, other) and node_matches(view, spec, other) for other in others)


def is_drained_in_order(view: View, task: Task) -> bool:
    """Return True if a task's node is drained, and the drain may wait."""
    node = view.nodes.get(task.node_id)
    return node is not None and node.availability is Availability.DRAIN and may_delay_eviction(view, task)


def has_dependents(view: View, service: Service) -> bool:
    return bool(view.dependents_of(service) or dependent_stacks(view, service.stack))


def is_ordered(view: View, service: Service) -> bool:
    """Return True if other services can have a say in when a service leaves a drained node."""
    if service.iteration or service.frozen:
        return False
    return bool(service.settings.depends_on or needed_stacks(view, service.stack)) or has_dependents(view, service)


def awaited_moves(view: View, service: Service, task: Task) -> Iterator[AwaitedMove]:
    """Yield the moves for which a task stays on its drained node."""
    if service.iteration or not is_drained_in_order(view, task) or not runs_program(view, task):
        return
    neighbours = {dependent.id for dependent in reachable(service, view.dependents_of)}
    # Stacks that are deployed one by one can need each other for a while, and must not wait for each other.
    stacks = set(all_dependent_stacks(view, service.stack)).difference(all_needed_stacks(view, service.stack))
    if not neighbours and not stacks:
        return
    for leaving in view.tasks_of_node(task.node_id):
        dependent = view.services.get(leaving.service_id)
        if dependent is None or not (dependent.id in neighbours or dependent.stack in stacks):
            continue
        if dependent.id in neighbours and is_live(leaving) and stops_with_database(view, dependent, leaving):
            continue  # that database may be waiting for this task
        if _may_be_awaited(view, dependent) and (move := _move_of(view, dependent, leaving)) is not None:
            yield move


def _may_be_awaited(view: View, service: Service) -> bool:
    """Return False for a service that starts no replacements, or whose own wait for a missing member has no end."""
    if service.iteration or service.frozen or service.is_shutting_down or service.stop is not None:
        return False
    return not has_members(view, service)


def _move_of(view: View, service: Service, leaving: Task) -> AwaitedMove | None:
    """Return the move of a task's replica, unless it is complete or has no prospect."""
    if not can_move(view, leaving):
        return None
    slot = Slot(slot_key(leaving), view.tasks_in_slots(service.id, {slot_key(leaving)}))
    replacement = next((task for task in reversed(slot.live) if task.node_id != leaving.node_id), None)
    if replacement is None:
        is_untried = is_live(leaving) and failed_move_replacement(view, slot, leaving) is None
        return AwaitedMove(service) if is_untried else None
    if replacement.is_suspended or replacement.failures >= MOVE_ATTEMPTS or is_unplaceable(view, replacement):
        return None
    until = replacement.overlap_until or after(
        replacement.created_at, service.settings.update.progress_deadline_ns or MOVE_TIME
    )
    if is_running_and_healthy(view, replacement) and not runs_program(view, leaving):
        until = min(until, _started_at(view, service, slot, replacement))
    return AwaitedMove(service, until) if until > view.now else None


def _started_at(view: View, service: Service, slot: Slot, task: Task) -> Instant:
    """Return when a ready task has finished starting. Without a health check, only its monitor period shows that."""
    if is_checked(view, task):
        return early_failure_end(view, service, ready_at(view, task))
    return stable_at(view, service, slot, task)


def stops_with_database(view: View, service: Service, task: Task) -> bool:
    """Return True if a task that must leave its node stays until its database is ready to stop (`stops_before`).

    That spares its replacement the database's own move. A database that can't move stays down, so the task moves ahead of it.
    """
    if not stays_for_database(view, service, task):
        return False
    if not is_drained_in_order(view, task) or not can_move(view, task):
        return True
    return all(can_move(view, other) for other in _database_tasks(view, service, task.node_id))


def _database_tasks(view: View, service: Service, node_id: NodeId) -> Iterator[Task]:
    for database in databases_of(view, service):
        yield from (task for task in view.each_task_of_service(database.id) if task.node_id == node_id and is_live(task))


def move_abandoned_at(view: View, service: Service, replacement: Task) -> Instant:
    """Return the time from which a drain no longer waits for a replacement that may lack a service which has no node, or 0."""
    if service.settings.drain_start_first or is_running_and_healthy(view, replacement):
        return Instant(0)
    status = view.status_of(replacement.id)
    if not replacement.failures and status.state < TaskState.STARTING:
        return Instant(0)
    if not any(_has_no_node(view, other) for other in _all_dependencies(view, service)):
        return Instant(0)
    if replacement.failures or status.has_failed:
        return replacement.created_at
    return after(status.at, START_TIME_ALONE)


def _all_dependencies(view: View, service: Service) -> Iterator[Service]:
    yield from reachable(service, partial(dependencies_of, view))
    for stack in all_needed_stacks(view, service.stack):
        yield from view.services_of_stack(stack)


def _has_no_node(view: View, service: Service) -> bool:
    tasks = [task for task in view.each_task_of_service(service.id) if is_live(task)]
    return not service.iteration and bool(tasks) and all(is_unplaceable(view, task) for task in tasks)

"""The rule of `x-stackd.stops_before`: if a database and its dependent both stop, the dependent goes first.

A *database* is here any service that the key names. The dependent's update waits for the database's. Once the database is ready
to stop, the dependent is suspended (`orchestrate.suspension`), and the database stops after it (design/releases).
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from stackd.base.time import SECOND, Duration, Instant, after
from stackd.engine.slots.canary_state import canary_tasks, unfinished_canary
from stackd.engine.slots.ordering.start_order import reachable
from stackd.engine.slots.releases.grace_periods import grace_period
from stackd.engine.slots.rollout_state import active_rollout, current_rollout
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import (
    DesiredSpec,
    accepts_tasks,
    is_live,
    is_lost,
    is_unplaceable,
    spec_of,
    task_eviction_reason,
)
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.services.member_groups import has_members, peers_of
from stackd.engine.state.task_state import has_process
from stackd.engine.state.values import ACTIVE, PAUSED, NodeState
from stackd.engine.state.view import View

_LACKS_WHAT_TASKS_HOLD = ("schedule.port_in_use", "schedule.resources")
"""The reasons for which a database's new task may find a node only after its dependent's update."""


def databases_of(view: View, service: Service) -> list[Service]:
    """Return the services that a service stops before, directly or not."""
    if not service.submitted.settings.stops_before:
        return []
    return reachable(service, partial(_named_databases, view))


def dependents_stopping_first(view: View, database: Service) -> list[Service]:
    """Return the services that stop before a database, directly or not, including those that are being removed."""
    return reachable(database, partial(_naming_dependents, view))


def _named_databases(view: View, service: Service) -> Iterator[Service]:
    if not _may_stop_first(view, service):
        return
    for name in service.submitted.settings.stops_before:
        database = view.service_named(f"{service.stack}_{name}")
        if database is not None and not (database.frozen or database.iteration or database.stop):
            yield database


def _naming_dependents(view: View, database: Service) -> list[Service]:
    return [service for service in view.services_stopping_before(database) if _may_stop_first(view, service)]


def _may_stop_first(view: View, service: Service) -> bool:
    """Return False for a service whose tasks mustn't all stop at once: a job, or the members of a replicated system."""
    return not (service.frozen or service.iteration or has_members(view, service))


def runs_program(view: View, task: Task) -> bool:
    return has_process(view.status_of(task.id).state) and not is_lost(view, task)


def may_delay_eviction(view: View, task: Task) -> bool:
    """Return False if a task's node has failed or is leaving, or a user has forced its drain."""
    node = view.nodes.get(task.node_id)
    status = view.node_statuses.get(task.node_id)
    if node is None or status is None:
        return False
    return not (status.state is NodeState.DOWN or node.is_drain_forced or node.leaving)


def is_update_due(view: View, service: Service) -> bool:
    """Return True if a service has outdated tasks, and neither its rolling update nor a canary task has begun."""
    if unfinished_canary(view, service) is not None:
        return not canary_tasks(view, service)
    rollout = view.rollouts.get(service.id)
    if rollout is not None and rollout.spec_version == service.spec_version:
        is_empty_rollback = rollout.state in ACTIVE and not rollout.total
        if not is_empty_rollback:
            return False
    elif service.previous is None and not service.outgoing:
        return False
    wanted = DesiredSpec(view, service)
    live = filter(is_live, view.each_task_of_service(service.id))
    return any(not wanted.is_up_to_date(task) and accepts_tasks(view, service, wanted.spec, slot_key(task)) for task in live)


def has_queued_spec(service: Service) -> bool:
    return service.next is not None and service.next.spec != service.spec


def tasks_due_to_stop(view: View, service: Service, *, with_updates: bool = True) -> list[Task]:
    """Return a service's running tasks that are stopping, must leave their node or, `with_updates`, will be replaced."""
    running = [task for task in view.each_task_of_service(service.id) if runs_program(view, task)]
    if service.is_shutting_down or service.stop is not None:
        return running
    if with_updates and has_queued_spec(service):
        return running
    is_outdated = with_updates and is_update_due(view, service)
    wanted = DesiredSpec(view, service)
    return [
        task
        for task in running
        if not is_live(task) or task_eviction_reason(view, task) or (is_outdated and not wanted.is_up_to_date(task))
    ]


def is_ready_to_stop(view: View, database: Service) -> bool:
    """Return True if a task of a database only waits for its dependents to stop."""
    return any(task.service_id == database.id and task.ready_to_stop_at for task in view.tasks_in_ordered_stop())


def is_being_updated(view: View, database: Service) -> bool:
    """Return True if a database's update is under way, and none of its new tasks lacks a node."""
    return _has_turns_left(view, database) and not _placement_failures(view, database)


def _has_turns_left(view: View, database: Service) -> bool:
    """Return True if an update has tasks left to replace, and a deadline that will end it."""
    rollout = active_rollout(view, database)
    if rollout is None or rollout.monitor_until or rollout.awaited:
        return False
    outcome = view.outcomes.get(database.id)
    return outcome is None or outcome.spec_version != database.spec_version or not outcome.deadline.is_missed


def _placement_failures(view: View, database: Service) -> set[str]:
    tasks = filter(is_live, view.transitioning_tasks(database.id))
    return {view.status_of(task.id).reason for task in tasks if is_unplaceable(view, task)}


def databases_holding_update(view: View, service: Service) -> list[Service]:
    """Return the databases for whose update a service's own update waits."""
    if not service.submitted.settings.stops_before:
        return []
    databases = [database for database in databases_of(view, service) if _holds_update(view, database, service)]
    if databases and is_update_due(view, service):
        return databases
    return []


def _holds_update(view: View, database: Service, dependent: Service) -> bool:
    """Return True if a database is being updated, or its paused or waiting change came no earlier than the dependent's. So a
    database that is stuck blocks no later release.
    """
    if is_being_updated(view, database):
        return True
    if database.next is not None and has_queued_spec(database):
        return database.next.at >= dependent.updated_at and not peers_of(view, database)  # a peer may wait for the dependent
    if database.updated_at < dependent.updated_at:
        return False
    rollout = current_rollout(view, database)
    if rollout is not None and rollout.state in PAUSED:
        return True
    if _has_turns_left(view, database):
        return _placement_failures(view, database).isdisjoint(_LACKS_WHAT_TASKS_HOLD)
    return is_update_due(view, database)


def stays_for_database(view: View, service: Service, task: Task) -> bool:
    """Return True if a task that must leave its node stays, because its database must leave too and isn't ready to stop."""
    databases = databases_of(view, service)
    if not databases or not runs_program(view, task) or not may_delay_eviction(view, task):
        return False
    if any(is_ready_to_stop(view, database) for database in databases):
        return False
    tasks = (other for database in databases for other in view.each_task_of_service(database.id))
    return any(_will_be_evicted(view, other) for other in tasks)


def _will_be_evicted(view: View, task: Task) -> bool:
    if not is_live(task) or not runs_program(view, task):
        return False
    return may_delay_eviction(view, task) and bool(task_eviction_reason(view, task))


STOP_MARGIN = Duration(30 * SECOND)
"""Time beyond the dependents' drain times and grace periods after which a database stops regardless, as when their node hangs.
"""


def awaited_dependents(view: View, database: Service) -> dict[str, list[Task]]:
    """Return the tasks that must stop before a database does, by the name of their service.

    A removed database waits for no update: that may wait for the service which takes its place.
    """
    awaited = {}
    for dependent in dependents_stopping_first(view, database):
        if tasks := tasks_due_to_stop(view, dependent, with_updates=not database.removing):
            awaited[dependent.name] = tasks
    return awaited


def waits_for_dependents(slots: SlotSet, task: Task) -> bool:
    """Return True if a task that could stop now must wait for dependents, and record that, so that they are suspended.

    The record lasts only as long as each pass asks again.
    """
    draft = slots.draft
    if not runs_program(draft, task):
        return False
    awaited = [other for tasks in awaited_dependents(draft, slots.service).values() for other in tasks]
    if not awaited:
        return False
    since = (draft.tasks.get(task.id) or task).ready_to_stop_at or draft.now
    limit = _wait_limit(draft, slots.service, since)
    if limit <= draft.now:
        return False
    slots.change(task, ready_to_stop_at=since)
    draft.ready_to_stop.add(task.id)
    draft.wake(limit, slots.service.id)
    return True


def _wait_limit(view: View, database: Service, since: Instant) -> Instant:
    """Return the end of a wait. Dependents may stop one after the other, so their times add up."""
    allowed = STOP_MARGIN
    for dependent in dependents_stopping_first(view, database):
        tasks = {task.spec: task for task in view.each_task_of_service(dependent.id) if task.spec in view.specs}
        needed = [spec_of(view, digest).drain_time_ns + grace_period(view, task) for digest, task in tasks.items()]
        spec = spec_of(view, dependent.spec)
        allowed = Duration(allowed + max(needed, default=spec.drain_time_ns + spec.container.stop_grace_ns))
    return after(since, allowed)

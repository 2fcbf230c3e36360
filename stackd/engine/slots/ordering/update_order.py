"""Update order within a stack: the services in `depends_on` that block a service's queued update.

A running service keeps its current version until its dependencies are healthy or completed with their new versions. A
dependency that got there and fails later does not block the update. The `dependencies` module covers services that have no
tasks yet.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from stackd.base.time import Instant
from stackd.engine.slots.jobs.attempts import is_finishing, migrations_using, next_review, running_attempts
from stackd.engine.slots.jobs.runs import runs_of
from stackd.engine.slots.ordering.group_turns import find_group_wait, peers_awaiting
from stackd.engine.slots.ordering.restart_order import restarting_dependencies
from stackd.engine.slots.ordering.start_order import desired_task_count, has_started, unmet_dependencies
from stackd.engine.slots.ordering.stop_order import databases_holding_update
from stackd.engine.slots.readiness import healthy_at
from stackd.engine.slots.releases.port_waits import find_port_wait
from stackd.engine.slots.slots import DesiredSpec, is_down, slots_of, spec_of
from stackd.engine.slots.volumes.data_waits import find_data_wait
from stackd.engine.state.dirty import SlotKey, slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import ACTIVE, PAUSED, RolloutState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes
from stackd.spec.stack import Dependency, DependencyCondition, ServiceSettings


class UpdateBlocker(NamedTuple):
    """A service that another service's update must wait for, with a message that describes the unmet condition.

    `at` is the time at which the wait may end by itself, or 0. `is_lost` is True if it will never end without user action.
    With `is_running_job`, the wait is for the end of a job's attempts, whatever their result. That job may be the waiting
    service.
    """

    service: Service
    condition: str
    at: Instant = Instant(0)
    is_lost: bool = False
    is_running_job: bool = False
    progress: tuple[int, int] | None = None
    """The numbers of tasks that meet the condition, and that must."""
    error: str = ""
    """The failure of the snapshot, restore or group that a service waits for. `service` is then the waiting one."""

    @property
    def why(self) -> str:
        return f"{self.condition} ({self.progress[0]} of {self.progress[1]})" if self.progress else self.condition


def has_ordered_updates(settings: ServiceSettings) -> bool:
    """Return True if the settings have a `depends_on` condition that can delay updates."""
    return any(_delays_updates(one) for one in settings.depends_on)


def update_blockers(view: View, service: Service) -> list[UpdateBlocker]:
    """Return the dependencies that block a service's pending update, restart, first start or new job iteration. Empty for an
    unchanged service.
    """
    if service.one_off is not None:
        return []
    if service.is_triggered and (service.next is not None or service.runs is None or service.runs.current is None):
        return []  # its runs wait, not its versions
    if is_finishing(service):
        return list(_running_jobs(view, [service]))  # its dependencies hold up its tasks afterwards
    if wait := find_port_wait(view, service):
        return [UpdateBlocker(service, wait)]
    if service.next is not None:
        users = migrations_using(view, service, service.next.spec_version)
        peers = peers_awaiting(view, service)
        needed = (one for one in _dependency_blockers(view, service) if one.service not in peers)
        return [*_data_blockers(view, service), *_running_jobs(view, users), *needed] or list(_group_blockers(view, service))
    if has_started(view, service):
        restarts = [
            UpdateBlocker(one, f"waits until {one.name} has restarted") for one in restarting_dependencies(view, service)
        ]
        databases = databases_holding_update(view, service)
        return restarts or [UpdateBlocker(database, f"waits until {database.name} is updated") for database in databases]
    is_new = service.previous is None or bool(service.iteration)
    ordered = [one for one in _dependency_blockers(view, service) if is_new or one.service.iteration]
    return [
        *_data_blockers(view, service),
        *_running_jobs(view, _removed_jobs(view, service)),
        *_removed_volume_users(view, service),
        *ordered,
    ]


def _data_blockers(view: View, service: Service) -> Iterator[UpdateBlocker]:
    if (wait := find_data_wait(view, service)) is not None:
        yield UpdateBlocker(service, wait.condition, error=wait.error)


def _group_blockers(view: View, service: Service) -> Iterator[UpdateBlocker]:
    if (wait := find_group_wait(view, service)) is not None:
        yield UpdateBlocker(service, wait.condition, error=wait.error)


def _running_jobs(view: View, jobs: Iterable[Service]) -> Iterator[UpdateBlocker]:
    for job in jobs:
        if attempts := list(running_attempts(view, job)):
            why = f"waits until the running attempt of {job.name} has ended"
            yield UpdateBlocker(job, why, next_review(view, attempts), is_running_job=True)


def _removed_jobs(view: View, service: Service) -> Iterator[Service]:
    """Yield the removed jobs that are left to finish, and that a job may replace because it or its stack was renamed."""
    for other in filter(is_finishing, view.removed_services() if service.is_deployed_job else ()):
        has_same_key = other.name.removeprefix(other.stack) == service.name.removeprefix(service.stack)
        if other.stack == service.stack or (has_same_key and other.updated_at == service.created_at):
            yield other


def is_update_blocked(draft: Draft, service: Service) -> bool:
    """Return True if the service's update or first start must wait for another service. Set a timer for each wait that can end
    by time alone.
    """
    found = update_blockers(draft, service)
    for blocker in found:
        draft.wake(blocker.at, service.id)
    return bool(found)


def still_waits(view: View, service: Service) -> bool:
    """Return True if a service that was waiting for its dependencies is still blocked."""
    return bool(update_blockers(view, service)) or (service.next is None and any(unmet_dependencies(view, service)))


def _dependency_blockers(view: View, service: Service) -> Iterator[UpdateBlocker]:
    """Yield the direct and indirect `depends_on` dependencies that a service's update must wait for. Indirect ones count
    because a direct dependency may be unchanged while its own dependency is being updated.
    """
    submitted = service.next.at if service.next is not None else service.updated_at
    if service.runs is not None and service.runs.current is not None:
        submitted = service.runs.current.started_at
    left, seen = [service], {service.id}
    while left:
        dependent = left.pop()
        for other, condition in _ordered_before(view, dependent):
            if other.id not in seen:
                seen.add(other.id)
                left.append(other)
                yield from _blockers_of(view, other, condition, submitted)


def _removed_volume_users(view: View, service: Service) -> Iterator[UpdateBlocker]:
    """Yield removed services that still run on this service's volumes, as happens when a service or stack is renamed."""
    volumes = set(persistent_volumes(spec_of(view, service.spec)))
    if not volumes:
        return
    for other in [one for one in view.removed_services() if one.id != service.id and one.spec in view.specs]:
        is_shared = not volumes.isdisjoint(persistent_volumes(spec_of(view, other.spec)))
        if is_shared and not all(is_down(view, task) for task in view.each_task_of_service(other.id)):
            yield UpdateBlocker(other, f"waits until the removed service {other.name} has stopped using its volume")


def _delays_updates(dependency: Dependency) -> bool:
    return dependency.condition is not DependencyCondition.STARTED


def _ordered_before(view: View, service: Service) -> Iterable[tuple[Service, DependencyCondition]]:
    for one in filter(_delays_updates, service.submitted.settings.depends_on):
        if (other := view.service_named(f"{service.stack}_{one.service}")) is not None:
            yield other, one.condition


def _blockers_of(view: View, other: Service, condition: DependencyCondition, submitted: Instant) -> Iterator[UpdateBlocker]:
    """Yield the reason, if there is one, why the dependency `other` blocks a service's update."""
    if other.next is not None:
        what = (
            "has finished its running attempt and is updated"
            if other.iteration
            else "is updated, whose own update is waiting too"
        )
        yield UpdateBlocker(other, f"waits until {other.name} {what}")
        return
    wanted = desired_task_count(view, other)
    if condition is DependencyCondition.COMPLETED:
        done = _completed(view, other)
        if done < wanted:
            yield UpdateBlocker(other, f"waits until {other.name} has completed", progress=(done, wanted))
        return
    rollout = view.rollouts.get(other.id)
    if rollout is not None and (rollout.state in ACTIVE or rollout.state in PAUSED):
        yield UpdateBlocker(other, f"waits until {other.name} is updated", progress=(rollout.done, rollout.total))
    elif rollout is not None and rollout.state is RolloutState.ROLLBACK_COMPLETED and rollout.started_at >= submitted:
        yield UpdateBlocker(other, f"waits for a working version of {other.name}", is_lost=True)
    elif other.created_at >= submitted and (running := view.ledger.running.count(other.id)) < wanted:
        # The dependency is new, so its running count is enough and its task history need not be scanned.
        yield UpdateBlocker(other, f"waits until {other.name} runs", progress=(running, wanted))
    else:
        healthy_times = _healthy_times(view, other)
        done = sum(at <= view.now for at in healthy_times)
        if done < wanted:
            later = min((at for at in healthy_times if at > view.now), default=Instant(0))
            yield UpdateBlocker(other, f"waits until {other.name} is healthy", later, progress=(done, wanted))


def _completed(view: View, service: Service) -> int:
    """Return the number of completed tasks of the service's current version, for jobs and for services that do not restart."""
    if service.iteration:
        return runs_of(view, service, set()).number_completed
    wanted = DesiredSpec(view, service)
    latest = [slot.latest for slot in slots_of(view, service).values()]
    return sum(wanted.is_up_to_date(task) and view.status_of(task.id).state is TaskState.COMPLETE for task in latest)


def _healthy_times(view: View, service: Service) -> list[Instant]:
    """Return, for each replica that has run the service's current spec, the time at which it first counted as healthy."""
    wanted = DesiredSpec(view, service)
    first: dict[SlotKey, Instant] = {}
    for task in view.each_task_of_service(service.id):
        if task.iteration == service.iteration and wanted.is_up_to_date(task):
            at = _healthy_since(view, service, task)
            if at is not None:
                first[slot_key(task)] = min(at, first.get(slot_key(task), at))
    return list(first.values())


def _healthy_since(view: View, service: Service, task: Task) -> Instant | None:
    """Return the time from which a task counted as healthy, or None if it never did."""
    status = view.status_of(task.id)
    if not status.running_at:
        return None
    at = healthy_at(view, service, task)
    return None if at is None or (is_terminal(status.state) and status.at < at) else at

"""Passes on from task to task which routes and ports a replica serves, and finds their targets (design/releases).

A task stores names and not numbers, because a release may move a route to another port, and so may a change that replaces
no task.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import cache, partial
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.ids import ServiceId, SpecDigest
from stackd.base.time import Duration
from stackd.engine.slots.readiness import is_checked, is_proven, loading_time, was_stable
from stackd.engine.slots.releases.grace_periods import extended_grace
from stackd.engine.slots.releases.start_ports import can_be_awaited, is_same_program, served_at_start, served_last, stored_names
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slots import is_running
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.routes.inner_ports import inner_ports, is_inner_tier, numbered_ports
from stackd.engine.state.routes.listening import AwaitedPorts
from stackd.engine.state.routes.lookups import routers_of
from stackd.engine.state.routes.port_targets import lends_network, port_targets, routed_targets
from stackd.engine.state.routes.traffic import takes_traffic
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.engine.update.versions import version_of


class _Inheritance(NamedTuple):
    """The names of the routes and ports that a new task owes, and of those that are only expected of it."""

    owed: Collection[str]
    guessed: Collection[str] = ()


def inherit_served_ports(draft: Draft) -> None:
    """Set `must_serve` and `may_serve` of the tasks that this decision creates or lets start. A new replica follows another."""

    @cache
    def exposed_service(id: ServiceId) -> Service | None:
        service = draft.services.get(id)
        if service is None or not can_be_awaited(draft, service):
            return None
        return service

    other_replica = cache(partial(_newest_of_service, draft))
    without_earlier_tasks = set[ServiceId]()
    for task in filter(None, map(draft.tasks.get, sorted(draft.changed(Task)))):
        former = draft.former(Task, task.id)
        is_due = former is None or (former.desired, task.desired) == (TaskState.READY, TaskState.RUNNING)
        if not is_due or (service := exposed_service(task.service_id)) is None:
            continue
        before = None
        if service.id not in without_earlier_tasks:
            in_slot = draft.tasks_in_slots(service.id, {slot_key(task)})
            before = _predecessor(draft, in_slot, task.version) or other_replica(service.id)
        if before is None:
            without_earlier_tasks.add(service.id)
        names = _inherit(draft, service, task.spec, before)
        if names.owed or names.guessed:
            owed = stored_names((*task.must_serve, *names.owed))
            guessed = stored_names((*task.may_serve, *names.guessed))
            draft.put(replace(task, must_serve=owed, may_serve=guessed))


def served_by_service(draft: Draft, service: Service) -> tuple[str, ...]:
    """Return the routes and ports that a new replica of a service must serve. This reads all its tasks."""
    return stored_names(_inherit(draft, service, service.spec, _newest_of_service(draft, service.id)).owed)


def _newest_of_service(draft: Draft, id: ServiceId) -> Task | None:
    return _predecessor(draft, draft.tasks_of_service(id), draft.next_version)


def _predecessor(view: View, tasks: Iterable[Task], before_version: int) -> Task | None:
    earlier = (task for task in tasks if task.version < before_version)
    return max(earlier, key=lambda task: (is_running(view, task), task.version, task.id), default=None)


def _inherit(view: View, service: Service, spec: SpecDigest, before: Task | None) -> _Inheritance:
    """Return what a task of `spec` must serve after the task `before`.

    A restart or a rollback owes what its own version served at its start. A release follows its predecessor.
    """
    is_restart = before is not None and is_same_program(view, before.spec, spec)
    own = next((version for version in service.served_by_versions if version.spec == spec), None)
    if own is not None and not is_restart:
        return _Inheritance(own.names)
    if before is None:
        return _Inheritance(service.served_at_stop)
    version = version_of(service, before)
    status = view.status_of(before.id)
    served = served_last(view, version, status)
    owed = served_at_start(view, version, status)
    has_served = bool(status.running_at and served)
    is_silent_tier = is_inner_tier(view, version) and was_stable(view, service, before)
    if not has_served and not is_running(view, before) and not is_silent_tier:  # a failed release doesn't excuse the next
        return _Inheritance(before.must_serve, before.may_serve)
    if is_restart:
        return _Inheritance(owed)
    routed = routed_targets(view, version)
    owed |= {name for name, ports in port_targets(view, version).items() if name in served and ports <= routed}
    return _Inheritance(owed, served - owed)


def awaited_ports(view: View, service: Service, task: Task) -> AwaitedPorts | None:
    """Return the ports that a task waits for, or None if there are none."""
    if not (task.must_serve or task.may_serve) or lends_network(view, service):
        return None
    version = version_of(service, task)
    if service.settings.ignores_ports or version.settings.ignores_ports:
        return None
    if is_inner_tier(view, version):
        return _awaited_inner_ports(view, service, version, task)
    targets = port_targets(view, version, with_routes=bool(task.attachments))
    ports = {port for name in task.must_serve for port in targets.get(name, ())}
    guessed = {port for name in task.may_serve for port in targets.get(name, ())} - ports
    if not ports and not guessed:
        return None
    secondary = ports - routed_targets(view, version) if len(ports | guessed) > 1 else set()
    return AwaitedPorts(
        ports=tuple(sorted(ports)),
        moved=tuple(sorted(port for port in ports if str(port) not in task.must_serve)),
        is_restart=_is_restart(view, service, task),
        is_alone=bool(view.status_of(task.id).missing_ports) and not view.ledger.running.count(service.id),
        loading_ns=loading_time(view, service, task) if routers_of(view, service) else Duration(0),
        secondary=tuple(sorted(secondary)),
        guessed=tuple(sorted(guessed)),
    )


def _awaited_inner_ports(view: View, service: Service, version: Service, task: Task) -> AwaitedPorts | None:
    """Return the wait of an inner tier's task. Only `wait_for_ports` makes it owe a port, and only one that it exposes."""
    served = numbered_ports(task.must_serve)
    if not served:
        return None
    owed = set[int]()
    if version.settings.wait_for_ports:
        owed = served.intersection(version.settings.exposed_ports)
    if not owed and _is_release_silent(view, version, task):
        return None
    return AwaitedPorts(
        ports=tuple(sorted(owed)),
        is_restart=_is_restart(view, service, task),
        is_alone=not view.ledger.running.count(service.id),
        loading_ns=loading_time(view, service, task),
        secondary=tuple(sorted(owed)) if len(owed) > 1 else (),
        guessed=tuple(sorted((served | numbered_ports(task.may_serve)) - owed)),
        is_inner=True,
    )


def _is_release_silent(view: View, version: Service, task: Task) -> bool:
    """Return True if a task's update has waited for other replicas, and none of them has listened yet."""
    if not task.replaces or not task.rollout:
        return False
    has_waited = False
    for other in view.each_task_of_service(task.service_id):
        if other.id == task.id or other.rollout != task.rollout or other.replaces or not other.must_serve:
            continue
        status = view.status_of(other.id)
        if inner_ports(version, status):
            return False
        if is_running(view, other) and status.listeners is not None:
            has_waited = True
    return has_waited


def _is_restart(view: View, service: Service, task: Task) -> bool:
    return not task.replaces and current_rollout(view, service) is None and is_proven(view, service, task)


def is_unreachable(view: View, service: Service, task: Task) -> bool:
    """Return True if a starting task has reported the lack of a port that it can't do without."""
    status = view.status_of(task.id)
    if not status.missing_ports or (awaited := awaited_ports(view, service, task)) is None:
        return False
    return awaited.for_image(status.image_port).is_unreachable(status.listeners or (), set(status.missing_ports))


def guessed_delay(view: View, service: Service, task: Task) -> Duration:
    """Return the time for which ports that a task can do without may be delaying its start, or may have done so."""
    status = view.status_of(task.id)
    if not status.started_at or status.failed_check or is_unreachable(view, service, task):
        return Duration(0)
    awaited = awaited_ports(view, service, task)
    if awaited is None or (awaited.is_inner and is_checked(view, task)):
        return Duration(0)
    return awaited.longest_guess


def outage_ports(view: View, task: Task) -> tuple[int, ...]:
    """Return the ports of the routes that nothing serves until a task with an `extended_grace` has ended.

    If the task has ignored its signal and still listens there when its own period ends, its node kills it.
    """
    service = view.services.get(task.service_id)
    if service is None or not extended_grace(view, task):
        return ()
    ports = routed_targets(view, version_of(service, task))
    if not ports or any(takes_traffic(view, other) for other in view.each_task_of_service(service.id)):
        return ()
    is_awaited = any(other.desired is TaskState.READY for other in view.each_task_of_service(service.id))
    return tuple(sorted(ports)) if is_awaited else ()

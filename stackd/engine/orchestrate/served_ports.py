"""Passes on from task to task which routes and published ports a replica serves, and finds their targets (design/065).

A task stores names and not numbers, because a release may move a route to another port, and so may a change that replaces
no task.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache, partial

from msgspec.structs import replace

from stackd.base.ids import ServiceId
from stackd.base.time import Duration
from stackd.engine.slots.readiness import is_proven, loading_time
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slots import is_running
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.listening import IMAGE_PORT, AwaitedPorts, reachable_ports
from stackd.engine.state.model import Service, Task
from stackd.engine.state.port_targets import lends_network, port_targets
from stackd.engine.state.routes import routers_of
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.engine.update.versions import earlier_version

NAMES_MAX = 32
"""Most routes and ports that a task stores."""


def inherit_served_ports(draft: Draft) -> None:
    """Set `must_serve` of the tasks that this decision creates or lets start. A new replica follows another one."""

    @cache
    def is_exposed(id: ServiceId) -> bool:
        service = draft.services.get(id)
        return service is not None and not service.iteration and bool(port_targets(draft, service))

    of_service = cache(partial(served_by_service, draft))
    for task in filter(None, map(draft.tasks.get, sorted(draft.changed(Task)))):
        former = draft.former(Task, task.id)
        is_due = former is None or (former.desired, task.desired) == (TaskState.READY, TaskState.RUNNING)
        if is_due and is_exposed(task.service_id):
            before = _predecessor(draft, draft.tasks_in_slots(task.service_id, {slot_key(task)}), task.version)
            if names := of_service(task.service_id) if before is None else _served_by(draft, before):
                draft.put(replace(task, must_serve=_stored({*task.must_serve, *names})))


def served_by_service(draft: Draft, id: ServiceId) -> tuple[str, ...]:
    """Return the routes and ports that a new replica of a service must serve. This reads all its tasks."""
    if (task := _predecessor(draft, draft.tasks_of_service(id), draft.next_version)) is not None:
        return _stored(_served_by(draft, task))
    return service.served_at_stop if (service := draft.services.get(id)) is not None else ()


def _predecessor(view: View, tasks: Iterable[Task], before_version: int) -> Task | None:
    earlier = (one for one in tasks if one.version < before_version)
    return max(earlier, key=lambda one: (is_running(view, one), one.version, one.id), default=None)


def _stored(names: set[str]) -> tuple[str, ...]:
    return tuple(sorted(names)[:NAMES_MAX])


def _served_by(view: View, task: Task) -> set[str]:
    """Return the routes and ports that a task serves. One that doesn't run also passes on those that it should have served, so
    that a failed release doesn't excuse the next.
    """
    status, service = view.status_of(task.id), view.services.get(task.service_id)
    if service is None:
        return set()
    listening = reachable_ports(status.listeners)
    listening |= {IMAGE_PORT} if status.image_port in listening else set()
    served = {name for name, ports in port_targets(view, _version_of(service, task)).items() if ports <= listening}
    return served if is_running(view, task) else served.union(task.must_serve)


def awaited_ports(view: View, service: Service, task: Task) -> AwaitedPorts | None:
    """Return the ports on which a task must listen, or None if there are none."""
    if not task.must_serve or lends_network(view, service):
        return None
    targets = port_targets(view, _version_of(service, task), with_routes=bool(task.attachments))
    if not (ports := {port for name in task.must_serve for port in targets.get(name, ())}):
        return None
    return AwaitedPorts(
        ports=tuple(sorted(ports)),
        moved=tuple(sorted(port for port in ports if str(port) not in task.must_serve)),
        is_restart=not task.replaces and current_rollout(view, service) is None and is_proven(view, service, task),
        is_alone=bool(view.status_of(task.id).missing_ports) and not view.ledger.running.count(service.id),
        loading_ns=loading_time(view, service, task) if routers_of(view, service) else Duration(0),
    )


def _version_of(service: Service, task: Task) -> Service:
    return replace(service, spec=task.spec, settings=(earlier_version(service, task) or service).settings)

"""Finds the routes and ports that a task or a version served at its start (design/releases).

The same program opens these again when it is restarted, unlike a port that it opened later, such as a debugger's.
"""

from __future__ import annotations

from collections.abc import Iterable, Set

from msgspec.structs import replace

from stackd.base.ids import SpecDigest
from stackd.engine.slots.slots import is_live, is_running
from stackd.engine.state.model import Service, Task
from stackd.engine.state.routes.inner_ports import inner_ports, is_inner_tier
from stackd.engine.state.routes.listening import IMAGE_PORT, SECONDARY_WAIT, SILENCE_WAIT, reachable_ports
from stackd.engine.state.routes.port_targets import port_targets, routed_targets
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.values import ServedAtStart
from stackd.engine.state.view import View
from stackd.spec.stack import UpdateConfig
from stackd.spec.stack.digest import without_placement

NAMES_MAX = 32
"""Most routes and ports that a record stores."""

VERSIONS_MAX = 8
"""Most earlier versions whose ports a service remembers. A return to an older one counts as a release."""


def stored_names(names: Iterable[str]) -> tuple[str, ...]:
    return tuple(sorted(set(names))[:NAMES_MAX])


def can_be_awaited(view: View, service: Service) -> bool:
    """Return True if a service's tasks pass on what they serve."""
    if service.iteration:
        return False
    return is_inner_tier(view, service) or bool(port_targets(view, service))


def is_same_program(view: View, old_spec: SpecDigest, new_spec: SpecDigest) -> bool:
    """Return True if two specs differ at most in their placement, or by a restart."""
    old = view.specs.get(old_spec)
    new = view.specs.get(new_spec)
    if old is None or new is None:
        return False
    return old is new or without_placement(old.spec) == without_placement(replace(new.spec, force=old.spec.force))


def served_last(view: View, version: Service, status: TaskStatus) -> set[str]:
    """Return the names of the routes and ports that a task of `version` served at its last report."""
    return _names_served(view, version, status, reachable_ports(status.listeners))


def served_at_start(view: View, version: Service, status: TaskStatus) -> set[str]:
    """Return the names of the routes and ports that a task of `version` has served since its start."""
    ports = reachable_ports(status.listeners)
    if status.start_ports is not None:
        ports.intersection_update(status.start_ports)
    return _names_served(view, version, status, ports)


def _names_served(view: View, version: Service, status: TaskStatus, ports: Set[int]) -> set[str]:
    if is_inner_tier(view, version):
        return {str(port) for port in inner_ports(version, status) & ports}
    if status.image_port in ports:
        ports = ports | {IMAGE_PORT}
    return {name for name, targets in port_targets(view, version).items() if targets <= ports}


def start_ports_after(view: View, task: Task, before: TaskStatus, reported: TaskStatus) -> tuple[int, ...] | None:
    """Return a task's `start_ports` after a report. The first change of its sockets after its start fixes them."""
    if before.start_ports is not None or before.listeners in (None, reported.listeners):
        return before.start_ports
    service = view.services.get(task.service_id)
    if service is None or not _is_start_over(view, service, before):
        return None
    return tuple(sorted(reachable_ports(before.listeners)))


def _is_start_over(view: View, service: Service, status: TaskStatus) -> bool:
    """Return True if a release would no longer have waited for a further port of a task."""
    if not status.running_at:
        return False
    age = view.now - status.running_at
    if age > (service.settings.update.progress_deadline_ns or UpdateConfig().progress_deadline_ns):
        return True
    if is_inner_tier(view, service):
        return age > SILENCE_WAIT and bool(inner_ports(service, status))  # its metrics may come up long before it serves
    served = served_last(view, service, status)
    serves_routes = all(str(port) in served for port in routed_targets(view, service))
    return age > SECONDARY_WAIT and bool(served) and serves_routes


def remember_start_ports(view: View, service: Service) -> tuple[ServedAtStart, ...]:
    """Return a service's `served_by_versions` with what all replicas of its current spec served at their start."""
    if not can_be_awaited(view, service):
        return service.served_by_versions
    own = (task for task in view.tasks_of_service(service.id) if task.spec == service.spec)
    statuses = (view.status_of(task.id) for task in own if is_live(task) and is_running(view, task))
    served = [served_at_start(view, service, status) for status in statuses if status.listeners is not None]
    if not served:
        return service.served_by_versions
    others = (version for version in service.served_by_versions if version.spec != service.spec)
    current = ServedAtStart(spec=service.spec, names=stored_names(set.intersection(*served)))
    return (*others, current)[-VERSIONS_MAX:]

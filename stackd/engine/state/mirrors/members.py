"""Finds the mirror of a service, and the services of a mirror."""

from __future__ import annotations

from collections.abc import Collection

from stackd.base.ids import NodeId
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes
from stackd.engine.state.volumes.slot_volumes import task_volumes
from stackd.spec.stack import TaskSpec


def named_volumes(view: View, service: Service) -> tuple[str, ...]:
    """Return the named volumes that a service's current version keeps on its node."""
    stored = view.specs.get(service.spec)
    return persistent_volumes(stored.spec) if stored is not None else ()


def mirror_of_spec(view: View, spec: TaskSpec) -> Mirror | None:
    """Return the mirror of the volumes that a task spec mounts, or None."""
    if not view.mirrors:
        return None
    return next(filter(None, map(view.mirror_of, persistent_volumes(spec))), None)


def mirror_of_service(view: View, service: Service) -> Mirror | None:
    stored = view.specs.get(service.spec)
    return mirror_of_spec(view, stored.spec) if stored is not None else None


def mirror_of_task(view: View, task: Task) -> Mirror | None:
    stored = view.specs.get(task.spec)
    return mirror_of_spec(view, stored.spec) if stored is not None else None


def services_mounting(view: View, volumes: Collection[str]) -> list[Service]:
    """Return the services and jobs that mount one of the volumes, by name. Removed ones and one-off commands don't count."""
    wanted = set(volumes)
    lasting = (service for service in view.services.values() if not service.removing and service.one_off is None)
    found = (service for service in lasting if not wanted.isdisjoint(named_volumes(view, service)))
    return sorted(found, key=lambda service: service.name)


def members_of(view: View, mirror: Mirror) -> list[Service]:
    return [] if mirror.is_retired else services_mounting(view, mirror.names)


def standby_services(view: View, node_id: NodeId) -> list[Service]:
    """Return the services of the mirrors of which a node has the second copy."""
    names = [name for mirror in view.mirrors.values() if mirror.order.secondary == node_id for name in mirror.names]
    return [service for service in services_mounting(view, names) if service.spec in view.specs] if names else []


def tasks_on_primary(view: View, mirror: Mirror) -> list[Task]:
    """Return the stored tasks of a mirror's primary that mount one of its volumes, in any state."""
    names = set(mirror.names)
    return [task for task in view.tasks_of_node(mirror.order.primary) if not names.isdisjoint(task_volumes(view, task))]


def unused_copies(view: View, volume: str) -> list[tuple[Mirror, NodeId]]:
    """Return the copies that nodes keep of a volume's present or former mirrors, although no order names these nodes."""
    mirrors = (mirror for mirror in view.mirrors.values() if volume in mirror.names)
    return [(mirror, node_id) for mirror in mirrors for node_id in nodes_with_left_copies(mirror)]


def nodes_with_left_copies(mirror: Mirror) -> list[NodeId]:
    """Return the nodes that keep a copy which no order names. A disputed order may yet be replaced by one that does."""
    if mirror.is_disputed:
        return []
    return [report.node_id for report in mirror.reports if report.node_id not in (*mirror.nodes, *mirror.discarded)]


def describe_mirror(mirror: Mirror) -> str:
    """Return a mirror's name for a message, such as "the mirror of shop_data, shop_uploads"."""
    return f"the mirror of {', '.join(sorted(mirror.names))}" if mirror.names else f"the mirror {mirror.id}"

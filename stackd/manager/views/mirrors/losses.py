"""Says what mirrors change about the loss or the drain of a node, and where one would help. Read-only."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.mirrors.members import describe_mirror, mirror_of_task
from stackd.engine.state.mirrors.tasks import mirror_holding
from stackd.engine.state.mirrors.waits import is_absent
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.engine.state.volumes.external_volumes import is_external
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes
from stackd.engine.state.volumes.task_data import copies_of_service, kept_volumes, pinning_data
from stackd.manager.views.mirrors.listing import mirror_view
from stackd.manager.views.mirrors.sizes import mirror_key, proposed_size
from stackd.spec.stack import WhenLost
from stackd.spec.volumes.mirror_conflicts import mirror_conflicts


def has_second_copy(view: View, copy: Volume) -> bool:
    """Return True if another node has every confirmed write to a copy."""
    mirror = mirror_holding(view, copy.name)
    return mirror is not None and _is_whole(view, mirror) and (bool(copy.holders) or copy.node_id == mirror.order.primary)


def follows_mirror(view: View, task: Task) -> bool:
    """Return True if all data that keeps a task on its node is also on the node of a whole mirror's second copy."""
    mirror = _mirror_with_all_data(view, task)
    return mirror is not None and _is_whole(view, mirror)


def can_switch_over(view: View, task: Task) -> bool:
    mirror = _mirror_with_all_data(view, task)
    return mirror is not None and mirror_view(view, mirror).can_switch


def _mirror_with_all_data(view: View, task: Task) -> Mirror | None:
    mirror = mirror_of_task(view, task)
    service = view.services.get(task.service_id)
    if mirror is None or service is None:
        return None
    names = pinning_data(view, service, spec_of(view, task.spec), task.slot)
    return mirror if all(name in mirror.volumes for name in names if view.copies_of(name)) else None


def _is_whole(view: View, mirror: Mirror) -> bool:
    return mirror.is_whole and not mirror.is_disputed and not is_absent(view, mirror.order.secondary)


def mirror_effects(view: View, node_id: NodeId, *, has_quorum: bool) -> Iterator[str]:
    """Yield what the loss of a node would do to each mirror that has a copy there."""
    for mirror in sorted(view.mirrors.values(), key=describe_mirror):
        if node_id not in mirror.nodes:
            continue
        subject = describe_mirror(mirror)
        is_primary = node_id == mirror.order.primary
        other = node_argument(view, mirror.order.secondary if is_primary else mirror.order.primary)
        if not _is_whole(view, mirror):
            if is_primary:
                yield f"{subject} can't fail over, because it is {mirror_view(view, mirror).progress}"
        elif not has_quorum:
            yield f"{subject} loses no write, but takes none on {other} until there is a quorum again"
        elif is_primary:
            yield f"{subject} fails over to {other}, and loses no confirmed write"
        else:
            yield f"{subject} goes on alone on {other}, until it has a second copy again"


def drain_effects(view: View, node_id: NodeId, databases: Collection[str]) -> Iterator[str]:
    """Yield the switches that a drain causes, and how a mirror would spare the stopping tasks in `databases` next time."""
    for mirror in sorted(view.mirrors.values(), key=describe_mirror):
        shown = mirror_view(view, mirror)
        if node_id == mirror.order.primary and shown.can_switch and shown.services:
            when = "" if mirror.is_whole else " once it has caught up"
            services = ", ".join(shown.services)
            yield f"{describe_mirror(mirror)} switches over to {shown.secondary}{when}, which restarts {services}"
    if len(view.nodes) < 2:
        return
    for service in filter(None, map(view.service_named, sorted({task.rpartition(".")[0] for task in databases}))):
        copies = copies_of_service(view, service)
        if copies and (way := way_to_mirror(view, copies[0], [service])):
            yield f"to let {service.name} move with each drain, {way}"


def way_to_mirror(view: View, copy: Volume, users: Sequence[Service]) -> str:
    """Return the instruction that mirrors a volume, or "" if it has a mirror, or its services can't have one."""
    if view.mirror_of(copy.name) is not None or not all(_may_have_mirror(view, service, copy) for service in users):
        return ""
    way = f"set {mirror_key(proposed_size(view, [copy]))}"
    has_when_lost = any(service.settings.when_lost is not WhenLost.WAIT for service in users)
    return f"{way} in place of `when_lost`" if has_when_lost else way


def _may_have_mirror(view: View, service: Service, copy: Volume) -> bool:
    spec = spec_of(view, service.spec)
    volumes = persistent_volumes(spec)
    if service.settings.mirror_bytes or copy.name not in volumes or kept_volumes(view, service, spec):
        return False
    external = [name for name in volumes if is_external(view, service, name)]
    return not any(mirror_conflicts(spec, replace(service.settings, when_lost=WhenLost.WAIT), external))

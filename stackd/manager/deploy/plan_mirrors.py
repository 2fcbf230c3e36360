"""Says in a plan what adding a mirror, changing its size or ending it will do. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from stackd.api.views import WarningView
from stackd.base.formatting import format_binary_size
from stackd.engine.schedule.mirror_nodes import choose_nodes, copies_in_use
from stackd.engine.state.mirrors.groups import VolumeGroup, volume_groups
from stackd.engine.state.mirrors.members import describe_mirror, members_of
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.engine.state.volumes.unmirrored import may_unmirror

MIRROR_CHANGE = "mirror-change"
"""The `kind` of these warnings."""


def mirror_warnings(before: View, after: View, stacks: Collection[str]) -> Iterator[WarningView]:
    """Yield what happens to the mirrors of some stacks. `after` is the state at the end of the plan."""
    for group in volume_groups(after, as_submitted=True):
        if any(service.stack in stacks for service in group.services):
            mirror = next(filter(None, map(before.mirror_of, group.volumes)), None)
            yield from _of_change(before, group, mirror) if mirror else _of_creation(before, after, group)
    for mirror in before.mirrors.values():
        members = members_of(after, mirror)
        if mirror.outgoing or any(service.submitted.settings.mirror_bytes for service in members):
            continue
        if any(service.stack in stacks and may_unmirror(after, service) for service in members):
            primary = node_argument(before, mirror.order.primary)
            yield _note(
                f"{describe_mirror(mirror)} ends: {', '.join(service.name for service in members)} will stop once, while "
                f"{primary} copies the data into plain volumes",
                f"afterwards only {primary} has the data, so check its backups",
            )


def rollback_warnings(before: View, after: View, stacks: Collection[str]) -> Iterator[str]:
    """Yield what a rollback does to the mirrors of some stacks. It carries no consent, and therefore ends none."""
    yield from (warning.message for warning in mirror_warnings(before, after, stacks))
    for mirror in before.mirrors.values():
        had_key = any(service.submitted.settings.mirror_bytes for service in members_of(before, mirror))
        members = members_of(after, mirror)
        if had_key and members and not any(service.submitted.settings.mirror_bytes for service in members):
            yield f"{describe_mirror(mirror)} is kept, although that version has no `volumes.mirror`"


def _of_creation(before: View, after: View, group: VolumeGroup) -> Iterator[WarningView]:
    nodes = group.mirrors[0].nodes if group.mirrors else filter(None, choose_nodes(after, group)[:2])
    names = " and ".join(node_argument(after, node_id) for node_id in nodes) or "two nodes"
    message = f"the mirror of {', '.join(group.volumes)} will reserve {format_binary_size(group.wanted_bytes)} on {names}"
    message += _stop_for(before, group, group.volumes)
    yield _note(message, "the data survives a node once `stackd volume ls` shows the mirror as whole")


def _of_change(before: View, group: VolumeGroup, mirror: Mirror) -> Iterator[WarningView]:
    subject = describe_mirror(mirror)
    size = format_binary_size(mirror.size_bytes)
    if group.wanted_bytes > mirror.size_bytes:
        yield _note(
            f"{subject} will grow from {size} to {format_binary_size(group.wanted_bytes)} while its services run, "
            "and its second copy is then compared in full",
            "until `stackd volume ls` shows the mirror as whole again, it can't fail over",
        )
    joining = [name for name in group.volumes if name not in mirror.names]
    if stop := _stop_for(before, group, joining):
        yield _note(f"{', '.join(joining)} will join {subject}{stop}", "`stackd volume ls` shows the progress")


def _stop_for(before: View, group: VolumeGroup, volumes: Collection[str]) -> str:
    if not any(copies_in_use(before, name) for name in volumes):
        return ""
    services = ", ".join(service.name for service in group.services if not service.iteration)
    return f"; {services} will stop once, for as long as it takes to copy the data in, and the old volume is kept"


def _note(message: str, hint: str) -> WarningView:
    return WarningView(message=message, hint=hint, kind=MIRROR_CHANGE)

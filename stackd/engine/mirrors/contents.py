"""Creates mirrors, and moves volumes into and out of them.

A volume counts as moved only once the primary has reported its data as durable in the new place. Until then, the old place
has all of it. A mirror that may have data is deleted only at a user's request.
"""

from __future__ import annotations

from itertools import count

from msgspec.structs import replace

from stackd.base.formatting import format_binary_size
from stackd.base.ids import NodeId
from stackd.engine.mirrors.orders import emit, follow_primary, retire
from stackd.engine.mirrors.rules import first_order
from stackd.engine.schedule.mirror_nodes import choose_nodes, copies_in_use, has_unmarked_volume
from stackd.engine.slots.slots import node_eviction_reason
from stackd.engine.state.draft import Draft
from stackd.engine.state.mirrors.groups import VolumeGroup
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.values.mirrors import IncomingVolume, MirrorPhase, MirrorReport
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.engine.state.volumes.unmirrored import may_unmirror


def create_mirror(draft: Draft, group: VolumeGroup) -> None:
    """Create the mirror that a group's services ask for, unless no node can be its primary yet."""
    primary = choose_nodes(draft, group).primary
    if not primary:
        return
    taken = {mirror.number for mirror in draft.mirrors.values()}
    mirror = Mirror(
        id=draft.new_id(),
        number=next(number for number in count(1) if number not in taken),
        order=first_order(primary, group.wanted_bytes),
        size_bytes=group.wanted_bytes,
        phase_since=draft.now,
        incomplete_since=draft.now,
        is_planned=True,
    )
    mirror = replace(mirror, incoming=_incoming(draft, mirror, group))
    draft.put(mirror)
    size = format_binary_size(mirror.size_bytes)
    emit(draft, mirror, "mirror.created", f"creating a mirror of {size} on {node_argument(draft, primary)}")


def review_contents(draft: Draft, mirror: Mirror, group: VolumeGroup) -> None:
    """Bring the size and the volumes of a group's only mirror in line with its services. This may retire the mirror."""
    if mirror.order.phase is MirrorPhase.CREATING and (reason := _why_creation_is_futile(draft, mirror, group)):
        retire(draft, mirror, reason, deletes_copies=True)
        return
    if _is_unwanted(draft, group) or _must_finish_leaving(mirror):
        mirror = replace(mirror, incoming=(), outgoing=mirror.volumes)
    else:
        size_bytes = max(mirror.order.size_bytes, group.wanted_bytes)
        mirror = replace(mirror, size_bytes=size_bytes, incoming=_incoming(draft, mirror, group), outgoing=())
    if not mirror.names:
        retire(draft, draft.mirrors.get(mirror.id) or mirror, "no volume has moved into it", deletes_copies=True)
        return
    draft.put(mirror)
    report = mirror.answer_of(mirror.order.primary)
    if report is None or not report.copy.is_serving:
        return
    if mirror.outgoing and set(mirror.outgoing) <= set(report.moved_out):
        retire(draft, mirror, f"its volumes are plain ones on {node_argument(draft, report.node_id)}", deletes_copies=True)
    else:
        _record_arrivals(draft, mirror, report)


def forget_volume(draft: Draft, name: str, node_id: NodeId) -> None:
    """Take a volume that a node has deleted out of its mirror. The mirror goes with its last volume."""
    mirror = draft.mirror_of(name)
    if mirror is None or mirror.is_disputed:
        return
    source = next((volume.source for volume in mirror.incoming if volume.name == name), mirror.order.primary)
    if source != node_id:
        return  # that was a stale copy
    if mirror.names == (name,):
        retire(draft, mirror, "its last volume was deleted", deletes_copies=True)
        return
    volumes = tuple(other for other in mirror.volumes if other != name)
    outgoing = tuple(other for other in mirror.outgoing if other != name)
    incoming = tuple(volume for volume in mirror.incoming if volume.name != name)
    draft.put(replace(mirror, volumes=volumes, incoming=incoming, outgoing=outgoing))


def _record_arrivals(draft: Draft, mirror: Mirror, report: MirrorReport) -> None:
    arrived = [volume.name for volume in mirror.incoming if volume.name in report.volumes]
    if not arrived:
        return
    incoming = tuple(volume for volume in mirror.incoming if volume.name not in arrived)
    mirror = replace(mirror, volumes=tuple(sorted({*mirror.volumes, *arrived})), incoming=incoming)
    draft.put(mirror)
    follow_primary(draft, mirror, mirror.order.primary)
    emit(draft, mirror, "mirror.filled", f"the mirror has the data of {', '.join(arrived)}")


def _is_unwanted(view: View, group: VolumeGroup) -> bool:
    """Return True if a user has ended the mirror. That its services lack the key isn't enough, as after a revert."""
    if any(service.settings.mirror_bytes or service.submitted.settings.mirror_bytes for service in group.services):
        return False
    return any(may_unmirror(view, service) for service in group.services)


def _must_finish_leaving(mirror: Mirror) -> bool:
    """Return True if volumes are moving out without an error. A new mirror follows if the key has returned meanwhile.

    If that could be called off and begun again, the report of the first move might pass for the second, and lose later writes.
    """
    report = mirror.answer_of(mirror.order.primary)
    has_failed = report is not None and bool(report.volume_error) and not set(mirror.outgoing) <= set(report.moved_out)
    return bool(mirror.outgoing) and not has_failed


def _why_creation_is_futile(view: View, mirror: Mirror, group: VolumeGroup) -> str:
    """Return why a mirror that no task has used yet should be dropped, or be made on another node, or ""."""
    primary = mirror.order.primary
    if not group.wanted_bytes:
        return "no service asks for it any more"
    if group.wanted_bytes < mirror.order.size_bytes:
        return "its services ask for a smaller one"
    homes = {copy.node_id for name in group.volumes for copy in copies_in_use(view, name)}
    if homes - {primary}:
        return "the data is on another node"
    if not homes and (reason := node_eviction_reason(view, primary)):
        return reason
    return ""


def _incoming(view: View, mirror: Mirror, group: VolumeGroup) -> tuple[IncomingVolume, ...]:
    known = {volume.name: volume.source for volume in mirror.incoming}
    sources = {name: _source_of(view, mirror, name, known.get(name)) for name in group.volumes if name not in mirror.volumes}
    return tuple(IncomingVolume(name=name, source=source) for name, source in sources.items() if source is not None)


def _source_of(view: View, mirror: Mirror, volume: str, known: NodeId | None) -> NodeId | None:
    """Return the node with a plain volume's data, "" for a new volume, or None while that isn't clear."""
    copies = copies_in_use(view, volume)
    if len(copies) == 1 and copies[0].since:
        return copies[0].node_id
    if copies:
        return known
    if has_unmarked_volume(view, mirror.order.primary, volume):
        return mirror.order.primary
    if known and view.copies_of(volume):
        return NodeId("")  # a user has given its data up
    return known or NodeId("")

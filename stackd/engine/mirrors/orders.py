"""Stores a mirror's new order, together with all that must change in the same step."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.formatting import format_binary_size
from stackd.base.ids import NodeId
from stackd.base.time import Instant
from stackd.engine.mirrors.rules import current_looks, retired_order
from stackd.engine.slots.slots import is_shutting_down
from stackd.engine.slots.volumes.data_writers import move_opened_copies
from stackd.engine.state.draft import Draft
from stackd.engine.state.mirrors.members import describe_mirror
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.status import Volume
from stackd.engine.state.values.mirrors import Link, MirrorOrder, MirrorPhase
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import blank_copy, node_argument
from stackd.engine.state.volumes.stack_data import active_rollback


def give_order(draft: Draft, before: Mirror, order: MirrorOrder) -> Mirror:
    """Store an order from `rules`, and return the mirror. Its volumes' records follow a new primary."""
    mirror = replace(before, order=order, size_bytes=max(before.size_bytes, order.size_bytes))
    if order.phase is not before.order.phase:
        mirror = replace(mirror, phase_since=draft.now)
    if order.secondary != before.order.secondary:
        mirror = replace(mirror, paired_at=draft.now)
    if mirror.is_whole:
        mirror = replace(mirror, incomplete_since=Instant(0), is_planned=False)
    elif before.is_whole:
        mirror = replace(mirror, incomplete_since=draft.now, is_planned=_is_planned_break(draft, before))
    if not mirror.is_whole and order.phase is not MirrorPhase.CHOOSING:
        mirror = replace(mirror, is_switching=False)
    draft.put(mirror)
    follow_primary(draft, mirror, before.order.primary)
    _emit_events(draft, before, mirror)
    return mirror


def retire(draft: Draft, mirror: Mirror, reason: str, *, deletes_copies: bool) -> None:
    """End a mirror, so that its nodes detach their copies. The copies of former nodes are kept in any case."""
    discarded = {*mirror.discarded, *(node_id for node_id in mirror.nodes if deletes_copies and mirror.report_of(node_id))}
    emit(draft, mirror, "mirror.ended", f"{describe_mirror(mirror)} has ended: {reason}")
    ended = Mirror(
        id=mirror.id,
        number=mirror.number,
        order=retired_order(mirror.order),
        size_bytes=mirror.size_bytes,
        phase_since=draft.now,
        volumes=mirror.names,
        reports=mirror.reports,
        discarded=tuple(sorted(discarded)),
    )
    draft.put(ended)


def follow_primary(draft: Draft, mirror: Mirror, former: NodeId) -> None:
    """Move the records of a mirror's volumes to its primary. It is the same data, so they keep their identity."""
    primary = mirror.order.primary
    nodes = {*mirror.nodes, *(report.node_id for report in mirror.reports)}
    for name in mirror.volumes:
        copies = sorted(draft.copies_of(name), key=lambda copy: (not copy.holders, copy.node_id != former, copy.key))
        own = next((copy for copy in copies if copy.holders or copy.node_id == former), None)
        for copy in copies:
            # These nodes have the mirror under the volume's name, and have moved a plain volume aside.
            if copy is not own and copy.node_id in nodes and copy.node_id != primary:
                draft.delete(Volume, copy.key)
        if own is None or own.node_id == primary:
            continue
        hostname = blank_copy(draft, name, primary).hostname
        draft.delete(Volume, own.key)
        # A task may have written to it without anybody having reported that.
        since = own.since or draft.now
        draft.put(replace(own, node_id=primary, hostname=hostname, since=since, found=None, has_node_left=False, holds=()))
        move_opened_copies(draft, name, own.node_id, primary)
        _move_rollback(draft, name, primary)


def _move_rollback(draft: Draft, name: str, primary: NodeId) -> None:
    """Let a rollback with data go on at the new primary, which downloads the snapshot again if it needs it."""
    rollback = active_rollback(draft)
    if rollback is None or draft.cluster is None:
        return
    volumes = tuple(replace(one, node_id=primary) if one.saved.name == name else one for one in rollback.volumes)
    draft.put(replace(draft.cluster, data_rollback=replace(rollback, volumes=volumes)))


def emit(draft: Draft, mirror: Mirror, kind: str, message: str) -> None:
    """Record an event under the mirror's first volume, and for the stack that uses it."""
    holders = (holder for name in mirror.names for copy in draft.copies_of(name) for holder in copy.holders)
    stacks = {service.stack for holder in holders if (service := draft.service_named(holder.service)) is not None}
    draft.event(kind, min(mirror.names, default=mirror.id), message, stack=min(stacks, default=""))


def _is_planned_break(view: View, mirror: Mirror) -> bool:
    """Return True if a whole mirror's link ends because the leader wants that, or because a host shuts down."""
    statuses = filter(None, map(view.node_statuses.get, mirror.nodes))
    if mirror.is_switching or any(map(is_shutting_down, statuses)):
        return True
    return all(copy.link is Link.IN_SYNC for copy in current_looks(mirror.order, mirror.reports).values())


def _emit_events(draft: Draft, before: Mirror, mirror: Mirror) -> None:
    old = before.order
    new = mirror.order
    primary = node_argument(draft, new.primary)
    secondary = node_argument(draft, new.secondary)
    if new.primary != old.primary:
        kind = "mirror.switched" if before.is_switching else "mirror.failed_over"
        emit(draft, mirror, kind, f"{primary} serves the volumes in place of {node_argument(draft, old.primary)}")
    elif new.secondary not in ("", old.secondary):
        emit(draft, mirror, "mirror.paired", f"making the second copy on {secondary}")
    if new.size_bytes != old.size_bytes:
        emit(draft, mirror, "mirror.resized", f"the mirror grows to {format_binary_size(new.size_bytes)}")
    if mirror.is_whole and not before.is_whole:
        emit(draft, mirror, "mirror.whole", f"the copies on {primary} and {secondary} are current")
    elif before.is_whole and not mirror.is_whole and not mirror.is_planned:
        emit(draft, mirror, "mirror.broken", f"the copies on {primary} and {secondary} are no longer in step")

"""Decides a mirror's next order from its nodes' reports (design/mirrors). The nodes' half is `agent.mirrors.next_action`.

The guarantees rest on three rules, whatever the `Wishes` are and however late a message arrives:

1. A report counts only for the order that it answers.
2. Every link ends in CHOOSING. A node that has cut the link can't learn of another write, so its report stays true.
3. The next primary is a copy that is proven to have every confirmed write.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from dataclasses import dataclass
from typing import Any, assert_never

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.engine.state.values.mirrors import CopyState, Disk, Link, MirrorOrder, MirrorPhase, MirrorReport

EPOCH_GAP = 1_000_000
"""The jump of the epoch after a restore of the cluster, so that it passes the orders that only other nodes have seen."""

_USABLE = (Disk.CONSISTENT, Disk.UP_TO_DATE)


@dataclass(frozen=True, slots=True)
class Wishes:
    """The preferences that follow from the nodes and services. No wish can make a mirror lose a write."""

    nodes: frozenset[NodeId]
    """The nodes that should hold the copies. The primary keeps its copy even if it isn't among them."""
    primary: NodeId
    size_bytes: int
    waits_for_primary: bool = True
    """While CHOOSING: the node `primary` may still report, so don't take the other copy yet."""
    is_secondary_down: bool = False


def first_order(primary: NodeId, size_bytes: int) -> MirrorOrder:
    return MirrorOrder(epoch=1, phase=MirrorPhase.CREATING, primary=primary, secondary=NodeId(""), size_bytes=size_bytes)


def next_order(order: MirrorOrder, reports: Iterable[MirrorReport], wishes: Wishes) -> MirrorOrder:
    """Return the order that follows `order`, or `order` itself if the mirror must wait or needs no change."""
    copies = current_looks(order, reports)
    primary = copies.get(order.primary)
    secondary = copies.get(order.secondary)
    match order.phase:
        case MirrorPhase.CREATING:
            if primary is not None and primary.is_serving:
                return _advance(order, MirrorPhase.ALONE)
        case MirrorPhase.ALONE | MirrorPhase.PREPARING:
            return _pair(order, primary, secondary, wishes)
        case MirrorPhase.CATCHING_UP:
            if primary is not None and secondary is not None and _are_in_sync(primary, secondary):
                return _advance(order, MirrorPhase.WHOLE)
            if _has_catching_up_failed(primary, secondary, wishes) or _needs_other_pair(order, wishes):
                return _advance(order, MirrorPhase.CHOOSING)
        case MirrorPhase.WHOLE:
            if _is_broken(copies) or (primary is not None and not primary.is_serving):
                return _advance(order, MirrorPhase.CHOOSING, was_whole=True)
            if wishes.primary == order.secondary:
                return _advance(order, MirrorPhase.HANDING_OVER)
            if _needs_other_pair(order, wishes):
                return _advance(order, MirrorPhase.CHOOSING, was_whole=True)
        case MirrorPhase.HANDING_OVER:
            has_let_go = primary is not None and not primary.is_primary
            if has_let_go or _is_broken(copies) or wishes.primary != order.secondary:
                return _advance(order, MirrorPhase.CHOOSING, was_whole=True)
        case MirrorPhase.CHOOSING:
            return _choose(order, copies, wishes)
        case _:
            assert_never(order.phase)
    return order


def current_looks(order: MirrorOrder, reports: Iterable[MirrorReport]) -> dict[NodeId, CopyState]:
    """Return what the nodes of an order have seen since they stored it."""
    nodes = (order.primary, order.secondary)
    return {report.node_id: report.copy for report in reports if report.order.epoch == order.epoch and report.node_id in nodes}


def proven_nodes(order: MirrorOrder, copies: dict[NodeId, CopyState]) -> list[NodeId]:
    """Return the nodes whose copies have every confirmed write, given the looks that answer a CHOOSING order."""
    cut_off = {node_id: copy for node_id, copy in copies.items() if copy.link is Link.DOWN}
    candidates = (order.primary, order.secondary) if order.was_whole else (order.primary,)
    # Nodes attach nothing while the copies may be linked, so such a disk has never failed or rebooted since.
    unbroken = [node_id for node_id in candidates if node_id in cut_off and cut_off[node_id].disk is Disk.UP_TO_DATE]
    if unbroken:
        return unbroken

    # DRBD doesn't freeze when a disk fails: the writes go on to the other one, which begins a new generation. So only the
    # secondary's metadata tells whether the primary has missed any.
    secondary = cut_off.get(order.secondary)
    if secondary is None or secondary.disk in (Disk.ABSENT, Disk.FAILED):
        return []
    if secondary.is_ahead:
        return [order.secondary] if order.was_whole else []
    primary = cut_off.get(order.primary)
    return [order.primary] if primary is not None and primary.disk in _USABLE else []


def recovered_order(
    order: MirrorOrder | None, reports: Iterable[MirrorReport], answered: Container[NodeId]
) -> MirrorOrder | None:
    """Return the order with which a mirror goes on after a restore of the cluster, or None if a node has yet to report.

    `order` is the restored one, if any. The nodes `answered` have listed their copies since the restore, in `reports`. A later
    order could only have had an effect through one of the two nodes, which would have stored it.
    """
    stored = {report.node_id: report.order for report in reports}
    latest = max(filter(None, (order, *stored.values())), key=lambda one: one.epoch, default=None)
    if latest is None:
        return None
    for node_id in filter(None, (latest.primary, latest.secondary)):
        is_new = latest.phase is MirrorPhase.CREATING or (latest.phase is MirrorPhase.ALONE and node_id == latest.secondary)
        if node_id not in stored and not (is_new and node_id in answered):
            return None
    return replace(latest, epoch=latest.epoch + EPOCH_GAP)


def forced_order(order: MirrorOrder, node_id: NodeId) -> MirrorOrder:
    """Return the order for a user's choice of a copy that isn't proven. No other order can lose confirmed writes."""
    return replace(_alone_on(order, node_id, compares_all=True), epoch=order.epoch + EPOCH_GAP)


def retired_order(order: MirrorOrder) -> MirrorOrder:
    """Return the last order of a mirror. It names no node, so each detaches its copy."""
    return _advance(order, MirrorPhase.ALONE, primary=NodeId(""), secondary=NodeId(""), was_whole=False)


def _pair(order: MirrorOrder, primary: CopyState | None, secondary: CopyState | None, wishes: Wishes) -> MirrorOrder:
    """Lead a mirror with one current copy to the point at which its nodes connect."""
    if _needs_other_pair(order, wishes):
        secondary_id = _wanted_secondary(order, wishes)
        return _advance(order, MirrorPhase.ALONE, secondary=secondary_id, size_bytes=wishes.size_bytes, compares_all=True)
    if primary is None or secondary is None:
        return order
    if not primary.is_serving or primary.size_bytes < order.size_bytes:
        return order  # the secondary's old data is the only other hope, so it isn't given up yet
    if secondary.is_primary:
        return order
    if order.phase is MirrorPhase.ALONE:
        return _advance(order, MirrorPhase.PREPARING)
    if secondary.is_prepared_for(order):
        return _advance(order, MirrorPhase.CATCHING_UP)
    return order


def _choose(order: MirrorOrder, copies: dict[NodeId, CopyState], wishes: Wishes) -> MirrorOrder:
    proven = proven_nodes(order, copies)
    if not proven:
        return order
    if wishes.primary not in copies and wishes.waits_for_primary:
        return order
    chosen = wishes.primary if wishes.primary in proven else proven[0]
    is_unbroken = order.was_whole and copies[chosen].disk is Disk.UP_TO_DATE
    return _alone_on(order, chosen, compares_all=not is_unbroken)


def _alone_on(order: MirrorOrder, node_id: NodeId, *, compares_all: bool) -> MirrorOrder:
    other = order.secondary if node_id == order.primary else order.primary
    return _advance(order, MirrorPhase.ALONE, primary=node_id, secondary=other, was_whole=False, compares_all=compares_all)


def _are_in_sync(primary: CopyState, secondary: CopyState) -> bool:
    """Return True if both nodes have finished the same resynchronization, after which a lost link freezes the writes.

    Each side finishes by itself. If the link breaks in between, the kernel begins another one, which the writes don't wait for.
    """
    return primary.link is secondary.link is Link.IN_SYNC and primary.last_resync == secondary.last_resync


def _is_broken(copies: dict[NodeId, CopyState]) -> bool:
    return any(copy.link is not Link.IN_SYNC for copy in copies.values())


def _has_catching_up_failed(primary: CopyState | None, secondary: CopyState | None, wishes: Wishes) -> bool:
    """Return True unless the kernel will go on by itself, as it does after a short loss of the link."""
    if any(copy is not None and copy.link in (Link.DOWN, Link.DEGRADED) for copy in (primary, secondary)):
        return True
    if primary is None:
        return False
    return not primary.is_serving or (primary.link is Link.WAITING and wishes.is_secondary_down)


def _needs_other_pair(order: MirrorOrder, wishes: Wishes) -> bool:
    return _wanted_secondary(order, wishes) != order.secondary or wishes.size_bytes != order.size_bytes


def _wanted_secondary(order: MirrorOrder, wishes: Wishes) -> NodeId:
    others = wishes.nodes - {order.primary}
    if order.secondary in others:
        return order.secondary
    return min(others, default=NodeId(""))


def _advance(order: MirrorOrder, phase: MirrorPhase, **changes: Any) -> MirrorOrder:
    return replace(order, epoch=order.epoch + 1, phase=phase, **changes)

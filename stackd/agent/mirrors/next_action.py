"""Decides a node's next step for its copy of a mirror (design/mirrors). The leader's half is `engine.mirrors.rules`.

The guarantees rest on four rules:

1. An order replaces only an earlier one, also after a reboot.
2. While the copies may be linked, a node attaches nothing, promotes nothing and resumes no frozen write.
3. The primary connects only as DRBD's Primary, which the kernel never overwrites, whatever direction it would choose.
4. A deposed primary kills the users of its copy, and drops the disk, before it lets their writes return.
"""

from __future__ import annotations

import enum
from typing import assert_never

from stackd.base.ids import NodeId
from stackd.engine.state.values.mirrors import CopyState, Disk, Link, MirrorOrder, MirrorPhase


class Action(enum.Enum):
    CREATE = enum.auto()
    """Make the files, new metadata and an empty filesystem, and leave that mounted, as the primary."""
    RESET = enum.auto()
    """Make or extend the files, give them new metadata, and attach them."""
    ATTACH = enum.auto()
    PROMOTE = enum.auto()
    MOUNT = enum.auto()
    GROW = enum.auto()
    CONNECT = enum.auto()
    DISCONNECT = enum.auto()
    """Cut the link without telling the other node, which would then go on by itself."""
    RESUME = enum.auto()
    DEMOTE = enum.auto()
    """Unmount the copy once its users have ended, and give up the role."""
    KILL_USERS = enum.auto()
    DROP_DISK = enum.auto()
    """Detach the disk by force, so that every further write fails."""
    TEAR_DOWN = enum.auto()
    """Unmount the copy, and remove the device. The files stay."""


def replaces(order: MirrorOrder, stored: MirrorOrder | None) -> bool:
    """Return True if a node may follow `order`, given the latest one that it has stored."""
    return stored is None or order.epoch >= stored.epoch


def may_start_task(order: MirrorOrder, node_id: NodeId, copy: CopyState) -> bool:
    if order.phase in (MirrorPhase.CREATING, MirrorPhase.HANDING_OVER, MirrorPhase.CHOOSING):
        return False
    return node_id == order.primary and copy.is_serving


def next_action(order: MirrorOrder, node_id: NodeId, copy: CopyState, *, has_connected: bool) -> Action | None:
    """Return the next step, or None if there is nothing to do. `has_connected` means that CONNECT has run for this order."""
    if node_id not in (order.primary, order.secondary):
        return _release(copy)
    is_chosen = node_id == order.primary
    match order.phase:
        case MirrorPhase.CREATING:
            return _create(copy)
        case MirrorPhase.ALONE | MirrorPhase.PREPARING:
            return _serve_alone(order, copy) if is_chosen else _stand_by(order, copy)
        case MirrorPhase.CATCHING_UP:
            is_ready = copy.is_serving if is_chosen else copy.is_attached
            # Only once: a link that is down again was refused by DRBD, which the leader must learn.
            return Action.CONNECT if is_ready and copy.link is Link.DOWN and not has_connected else None
        case MirrorPhase.WHOLE:
            return None
        case MirrorPhase.HANDING_OVER:
            return Action.DEMOTE if copy.is_primary and copy.link is Link.IN_SYNC else None
        case MirrorPhase.CHOOSING:
            if copy.disk is Disk.FAILED:
                return _release(copy)
            return Action.DISCONNECT if copy.link is not Link.DOWN else None
        case _:
            assert_never(order.phase)


def _create(copy: CopyState) -> Action | None:
    if copy.is_serving:
        return None
    return _release(copy) or Action.CREATE


def _serve_alone(order: MirrorOrder, copy: CopyState) -> Action | None:
    if copy.link is not Link.DOWN:
        return Action.DISCONNECT
    if copy.disk is Disk.FAILED:
        return _release(copy)
    if copy.disk in (Disk.ABSENT, Disk.INCONSISTENT):
        return None
    if not copy.is_attached:
        return Action.ATTACH
    if not copy.is_primary:
        return Action.PROMOTE
    if copy.is_frozen:
        return Action.RESUME
    if not copy.is_mounted:
        return Action.MOUNT
    if copy.size_bytes < order.size_bytes:
        return Action.GROW
    return None


def _stand_by(order: MirrorOrder, copy: CopyState) -> Action | None:
    if copy.is_primary or copy.disk is Disk.FAILED:
        return _release(copy)
    if copy.link is not Link.DOWN:
        return Action.DISCONNECT
    if order.phase is MirrorPhase.ALONE or copy.is_prepared_for(order):
        return None
    return _release(copy) or Action.RESET


def _release(copy: CopyState) -> Action | None:
    """Return the next step that removes the device, or None if it is gone."""
    if copy.link is not Link.DOWN:
        return Action.DISCONNECT
    if copy.has_users:
        return Action.KILL_USERS  # a frozen write that has reached the local disk returns as a success
    if copy.is_primary and copy.is_attached:
        return Action.DROP_DISK
    if copy.is_frozen:
        return Action.RESUME
    if copy.is_attached or copy.disk is Disk.FAILED:
        return Action.TEAR_DOWN
    return None

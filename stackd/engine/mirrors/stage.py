"""The engine's stage for mirrors: it gives each its next order, and marks the tasks that are affected."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.base.time import Instant
from stackd.engine.mirrors.contents import create_mirror, review_contents
from stackd.engine.mirrors.disputes import review_dispute
from stackd.engine.mirrors.orders import give_order
from stackd.engine.mirrors.rules import next_order
from stackd.engine.mirrors.wishes import choice_deadline, rebuild_at, should_switch, wishes_for
from stackd.engine.state.dirty import MIRRORS, Dirty, slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.mirrors.groups import has_mirrors, volume_groups
from stackd.engine.state.mirrors.members import members_of, tasks_on_primary
from stackd.engine.state.mirrors.waits import is_absent, is_connected
from stackd.engine.state.model import Cluster, Node, Row, Service, Stack
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.nodes.absence import reboot_under_way
from stackd.engine.state.status import NodeStatus, Volume
from stackd.engine.state.values import Availability
from stackd.engine.state.values.mirrors import MirrorPhase
from stackd.engine.state.view import View

_READ: tuple[type[Row], ...] = (Mirror, Node, NodeStatus, Cluster, Service, Stack, Volume)
"""The records on which the stage depends. The end of a task, which it reads too, counts as a change of capacity."""


def review_mirrors(draft: Draft, dirty: Dirty, isolated: Callable[..., None]) -> None:
    """Review all mirrors if anything that they depend on has changed, or one of their timers is due.

    `isolated` calls a function with its arguments, so that a fault in one mirror keeps no other from failing over.
    """
    if not has_mirrors(draft):
        return
    if not (MIRRORS in dirty.services or dirty.capacity_changed or any(map(draft.changed, _READ))):
        return
    for mirror in _all_mirrors(draft):
        mirror = _without_removed_nodes(draft, mirror)
        draft.put(mirror)
        if mirror.is_disputed:
            isolated(review_dispute, draft, mirror)
    isolated(_review_contents, draft)
    for mirror in _all_mirrors(draft):
        if mirror.is_disputed:
            continue
        if not mirror.is_retired:
            isolated(_advance_mirror, draft, mirror)
        elif not mirror.reports:
            draft.delete(Mirror, mirror.id)
    _mark_tasks(draft, dirty)


def requeue_mirrors(draft: Draft) -> None:
    """Review the mirrors in the next step too, if this one may have changed their services or volumes after their review."""
    if has_mirrors(draft) and (draft.changed(Service) or draft.changed(Volume)):
        draft.more[MIRRORS] = None


def _all_mirrors(view: View) -> list[Mirror]:
    return sorted(view.mirrors.values(), key=lambda mirror: mirror.id)


def _without_removed_nodes(view: View, mirror: Mirror) -> Mirror:
    reports = tuple(report for report in mirror.reports if report.node_id in view.nodes)
    discarded = tuple(report.node_id for report in reports if report.node_id in mirror.discarded)
    return replace(mirror, reports=reports, discarded=discarded)


def _review_contents(draft: Draft) -> None:
    for group in volume_groups(draft):
        if len(group.mirrors) == 1 and not group.mirrors[0].is_disputed:
            review_contents(draft, group.mirrors[0], group)
    for group in volume_groups(draft):
        if not group.mirrors:
            create_mirror(draft, group)


def _advance_mirror(draft: Draft, mirror: Mirror) -> None:
    """Give a mirror its next order, if it is due, and set the timer for the next decision that depends on the time."""
    members = members_of(draft, mirror)
    mirror = _with_intentions(draft, mirror, members)
    wishes = wishes_for(draft, mirror, members)
    if len(wishes.nodes) < 2 and mirror.answer_of(mirror.order.primary) and mirror.order.phase is MirrorPhase.ALONE:
        mirror = replace(mirror, is_planned=False)  # no second copy is in sight
    draft.put(mirror)
    # The last report of a node that has died since would get it chosen, or get the only other copy overwritten.
    reports = [report for report in mirror.reports if is_connected(draft, report.node_id)]
    order = next_order(mirror.order, reports, wishes)
    if order != mirror.order:
        mirror = give_order(draft, mirror, order)
        draft.more[MIRRORS] = None  # the next order may need no report
    if mirror.order.phase is MirrorPhase.CHOOSING:
        draft.wake(choice_deadline(mirror), MIRRORS)
    draft.wake(rebuild_at(draft, mirror) or Instant(0), MIRRORS)


def _with_intentions(view: View, mirror: Mirror, members: Sequence[Service]) -> Mirror:
    target = view.nodes.get(mirror.moves_to)
    is_open = target is not None and target.availability is Availability.ACTIVE and not is_absent(view, target.id)
    if mirror.moves_to == mirror.order.primary or not is_open:
        mirror = replace(mirror, moves_to=NodeId(""))
    if any(is_absent(view, node_id) and reboot_under_way(view, node_id) is None for node_id in mirror.nodes):
        mirror = replace(mirror, is_planned=False)
    return replace(mirror, is_switching=should_switch(view, mirror, members))


def _mark_tasks(draft: Draft, dirty: Dirty) -> None:
    """Mark the tasks that a changed mirror may evict, release or replace, and all that wait for a node."""
    changed = sorted(draft.changed(Mirror))
    for key in changed:
        for mirror in filter(None, (draft.former(Mirror, key), draft.mirrors.get(key))):
            for task in tasks_on_primary(draft, mirror) if not mirror.is_retired else ():
                dirty.mark_slot(task.service_id, slot_key(task))
            if mirror.incoming or mirror.outgoing:  # the result of a service waits for that, even if it has no task
                dirty.mark(service.id for service in members_of(draft, mirror))
    if changed:
        dirty.mark_waiting(task.service_id for task in draft.waiting_tasks())

"""Decides which nodes a mirror should be on, and which of them should serve. Read-only.

A wish is only a preference: `rules` follows it once that is safe.
"""

from __future__ import annotations

from collections.abc import Sequence

from stackd.base.ids import NodeId
from stackd.base.time import SECOND, Duration, Instant, after
from stackd.engine.mirrors.rules import Wishes
from stackd.engine.schedule.mirror_nodes import (
    best_secondary,
    copy_obstacles,
    nodes_with_other_data,
    reserved_bytes,
    why_services_unfit,
    why_unsupported,
)
from stackd.engine.slots.slots import is_down, is_paused, node_eviction_reason, node_matches, spec_of
from stackd.engine.slots.volumes.locations import why_unavailable
from stackd.engine.state.mirrors.members import tasks_on_primary
from stackd.engine.state.mirrors.waits import is_absent, is_connected
from stackd.engine.state.model import Service
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.nodes.absence import lost_at
from stackd.engine.state.values import NodeState
from stackd.engine.state.values.mirrors import Disk, MirrorPhase
from stackd.engine.state.view import View

PRIMARY_WAIT = Duration(10 * SECOND)
"""Time for which a choice waits for the report of the preferred node, if that node seems to be ready."""


def wishes_for(view: View, mirror: Mirror, members: Sequence[Service]) -> Wishes:
    order = mirror.order
    nodes = frozenset(filter(None, (order.primary, _wanted_secondary(view, mirror, members))))
    has_stopped = mirror.is_switching and all(is_down(view, task) for task in tasks_on_primary(view, mirror))
    primary = order.secondary if has_stopped else order.primary
    status = view.node_statuses.get(primary)
    is_ready = status is not None and status.state is NodeState.READY
    is_reserved = all(reserved_bytes(mirror, node_id) >= mirror.size_bytes for node_id in nodes)
    return Wishes(
        nodes=nodes,
        primary=primary,
        size_bytes=mirror.size_bytes if is_reserved else order.size_bytes,
        waits_for_primary=is_ready and not view.has_passed(choice_deadline(mirror)),
        is_secondary_down=is_absent(view, order.secondary),
    )


def choice_deadline(mirror: Mirror) -> Instant:
    return after(mirror.phase_since, PRIMARY_WAIT)


def should_switch(view: View, mirror: Mirror, members: Sequence[Service]) -> bool:
    """Return True if the tasks should move to the second copy, which is current and can run them.

    A node that is merely silent can't hand over, and its tasks may be serving. Only a broken link takes the mirror from it.
    """
    order = mirror.order
    if order.phase is MirrorPhase.CHOOSING:
        return mirror.is_switching and not why_unavailable(view, order.secondary)
    if not mirror.is_whole or why_unavailable(view, order.secondary) or not _meets_constraints(view, members, order.secondary):
        return False
    if not is_connected(view, order.primary) and not mirror.is_switching:
        return False
    node = view.nodes.get(order.primary)
    if node is None or node.leaving or node_eviction_reason(view, order.primary):
        return True
    is_wanted = mirror.moves_to == order.secondary or _belongs_on_secondary(view, mirror, members)
    return is_wanted and not why_services_unfit(view, members, order.secondary)


def _belongs_on_secondary(view: View, mirror: Mirror, members: Sequence[Service]) -> bool:
    """Return True if the services' constraints, or their data outside the mirror, keep them from running on the primary."""
    order = mirror.order
    if not is_paused(view, order.primary) and not _meets_constraints(view, members, order.primary):
        return True
    return nodes_with_other_data(view, members) == {order.secondary}


def _meets_constraints(view: View, members: Sequence[Service], node_id: NodeId) -> bool:
    return all(node_matches(view, spec_of(view, service.spec), node_id) for service in members)


def _wanted_secondary(view: View, mirror: Mirror, members: Sequence[Service]) -> NodeId:
    """Return the node for the second copy. The present one stays unless it is unfit, and another node can take its place."""
    order = mirror.order
    if mirror.moves_to and mirror.moves_to != order.primary:
        return mirror.moves_to
    present = order.secondary if order.secondary in view.nodes else NodeId("")
    if present and not _is_secondary_unfit(view, mirror, members):
        return present
    report = mirror.report_of(order.primary)
    if report is None or report.copy.disk is not Disk.UP_TO_DATE or not is_connected(view, order.primary):
        return order.secondary  # there is nothing to copy from, and the other copy may yet be needed
    obstacles = copy_obstacles(view, mirror.size_bytes, members, mirror)
    candidates = [node_id for node_id, obstacle in obstacles.items() if obstacle is None and node_id not in mirror.nodes]
    return best_secondary(view, candidates, mirror.names, mirror) or present


def _is_secondary_unfit(view: View, mirror: Mirror, members: Sequence[Service]) -> bool:
    node_id = mirror.order.secondary
    node = view.nodes.get(node_id)
    status = view.node_statuses.get(node_id)
    if node is None or status is None or node.leaving or (status.has_left and not is_connected(view, node_id)):
        return True
    if not _meets_constraints(view, members, node_id):
        return True
    due = rebuild_at(view, mirror)
    return due is not None and view.has_passed(due)


def rebuild_at(view: View, mirror: Mirror) -> Instant | None:
    """Return when the second copy is given up if its node stays down or keeps failing, or None if that isn't in sight."""
    node_id = mirror.order.secondary
    status = view.node_statuses.get(node_id)
    if status is None or mirror.is_whole:
        return None
    since = max(mirror.incomplete_since, mirror.paired_at)
    if is_absent(view, node_id):
        return lost_at(view, node_id, max(since, status.at))
    report = mirror.report_of(node_id)
    has_failed = report is not None and (bool(report.error) or report.copy.disk is Disk.FAILED)
    return lost_at(view, node_id, since) if has_failed or why_unsupported(view, node_id) else None

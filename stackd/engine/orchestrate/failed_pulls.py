"""Decides when a replica stops waiting for a node that can't pull its image. Another node may have it, or room for it."""

from __future__ import annotations

from stackd.base.time import SECOND, Duration, Instant, after
from stackd.engine.slots.slots import Slot, node_matches, spec_of
from stackd.engine.state.ledger import is_schedulable
from stackd.engine.state.model import Task
from stackd.engine.state.persistent_volumes import persistent_volumes
from stackd.engine.state.view import View
from stackd.spec.stack import RestartCondition

PULL_RETRY_TIME = Duration(30 * SECOND)
"""Time for which a node retries a failed pull before its task is scheduled again."""


def pull_given_up_at(view: View, slot: Slot, task: Task) -> Instant:
    """Return the time at which a task without its image is replaced, or 0 if it stays: a job, a replica that an older task
    still serves, and one that has no other node to go to.
    """
    status = view.status_of(task.id)
    if not status.lacks_image or task.iteration or not task.slot or len(slot.live) > 1:
        return Instant(0)
    spec = spec_of(view, task.spec)
    if persistent_volumes(spec) or spec.restart.condition is RestartCondition.NONE:
        return Instant(0)
    others = (node for node in view.nodes.values() if node.id != task.node_id and node_matches(view, spec, node.id))
    has_choice = any(is_schedulable(node, view.node_statuses.get(node.id)) for node in others)
    return after(status.at, PULL_RETRY_TIME) if has_choice else Instant(0)

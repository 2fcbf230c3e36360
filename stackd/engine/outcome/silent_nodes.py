"""Finds the silent nodes that a global service's release hasn't reached, and says how long its result waits (design/nodes)."""

from __future__ import annotations

from stackd.base.time import MINUTE, Duration, Instant, after
from stackd.engine.slots.slots import DesiredSpec, is_running, is_shutting_down
from stackd.engine.state.model import Service, Task
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values import Availability, NodeState
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceMode

RETURN_TIME = Duration(MINUTE)
"""Time for which a node that is down may hold up a result. Without a limit, one dead host would hold up every release."""


def outdated_nodes(view: View, service: Service) -> list[NodeStatus]:
    """Return the nodes that ran another version of a global service when they fell silent, and may still do so."""
    if service.settings.mode is not ServiceMode.GLOBAL or service.spec not in view.specs:
        return []
    wanted = DesiredSpec(view, service)
    found = []
    for status in view.nodes_in(NodeState.DOWN):
        tasks = view.tasks_in_slots(service.id, {(0, status.id)})
        if _is_silent(view, status) and any(_may_run(view, task) and not wanted.is_up_to_date(task) for task in tasks):
            found.append(status)
    return found


def nodes_awaited_until(view: View, service: Service) -> Instant:
    """Return the time at which a service's result stops waiting for its `outdated_nodes`, or 0 if there are none."""
    return max((after(status.at, RETURN_TIME) for status in outdated_nodes(view, service)), default=Instant(0))


def _is_silent(view: View, status: NodeStatus) -> bool:
    node = view.nodes.get(status.id)
    is_given_up = node is None or node.availability is Availability.DRAIN
    return not (is_given_up or status.is_unhealthy or is_shutting_down(status))


def _may_run(view: View, task: Task) -> bool:
    row = view.specs.get(task.spec)
    is_fenced = row is not None and row.spec.fence
    return is_running(view, task) and not is_fenced

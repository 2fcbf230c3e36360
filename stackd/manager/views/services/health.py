"""The health of a service as shown to users. A service that lacks tasks is shown as degraded even if the orchestration engine
has nothing left to do for it.
"""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.engine.slots.health import DEGRADED, HEALTHY, PROGRESSING, ServiceCondition, crash_loop_condition
from stackd.engine.slots.slots import accepts_tasks, node_matches
from stackd.engine.state.model import Service
from stackd.engine.state.model.outcomes import Cause, CauseKind
from stackd.engine.state.routes.obstacles import describe_impossible, impossible_routes
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name
from stackd.manager.views.services.runs import problems_of_job
from stackd.spec.stack import ServiceMode


def reported_health(view: View, service: Service, trouble: ServiceCondition | None) -> tuple[str, str]:
    """Return a service's health and its explanation. `trouble` is the engine's diagnosis, which is None if it has converged."""
    if trouble is not None:
        is_overdue = trouble.health == PROGRESSING and failure_cause(view, service) is not None
        return DEGRADED if is_overdue else trouble.health, trouble.message
    if (loop := crash_loop_condition(view, service)) is not None:
        return loop.health, loop.message
    for problem in problems_of_job(view, service, view.now) if service.runs is not None else ():
        if not problem.expected:
            return DEGRADED, f"{problem.what}: {problem.why}"
    if routes := impossible_routes(view, service):
        return DEGRADED, describe_impossible(view, service, routes)
    if unavailable_nodes(view, service):
        return DEGRADED, "none of the nodes that it should run on is available"
    if view.nodes_in(NodeState.DOWN):  # a task that must never run twice stays on such a node until it is known to have ended
        for status in filter(None, map(view.node_statuses.get, view.ledger.live_tasks_by_node(service.id))):
            if status.state is NodeState.DOWN:
                return DEGRADED, f"a task is on node {node_name(view, status.id)}, which is down"
    return HEALTHY, ""


def failure_cause(view: View, service: Service) -> Cause | None:
    """Return the stored reason why a service's latest change has failed, or None."""
    outcome = view.outcomes.get(service.id)
    return outcome.cause if outcome is not None else None


def is_converged(view: View, service: Service, trouble: ServiceCondition | None) -> bool:
    """Return True if a service's tasks are as desired, and its latest change hasn't failed for an impossible route."""
    cause = failure_cause(view, service)
    return trouble is None and (cause is None or cause.kind is not CauseKind.UNREACHABLE)


def has_no_node(view: View, service: Service) -> bool:
    """Return True if a global service has no task, because no node qualifies for one."""
    if service.settings.mode is not ServiceMode.GLOBAL or service.removing or view.ledger.live_tasks_by_node(service.id):
        return False
    row = view.specs.get(service.spec)
    nodes = view.nodes.values()
    return row is not None and not any(accepts_tasks(view, service, row.spec, (0, node.id)) for node in nodes)


def unavailable_nodes(view: View, service: Service) -> list[NodeId]:
    """Return the nodes that a global service would run on, if all of them are down, drained or paused."""
    row = view.specs.get(service.spec)
    if row is None or not has_no_node(view, service):
        return []
    return [node.id for node in view.nodes.values() if node_matches(view, row.spec, node.id)]

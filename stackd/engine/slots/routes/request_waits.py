"""Decides whether the clients of a service without a serving task wait for the next one, or are refused (design/routes)."""

from __future__ import annotations

from stackd.base.time import SECOND
from stackd.engine.slots.readiness import has_converged, is_loading, was_stable
from stackd.engine.slots.releases.old_version import old_task_to_restart
from stackd.engine.slots.slots import Slot, is_live, is_lost, is_unplaceable, slots_of, still_stopping
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.outcomes import CauseKind
from stackd.engine.state.routes.inner_ports import is_inner_tier
from stackd.engine.state.routes.request_limits import WAIT_SECONDS
from stackd.engine.state.routes.traffic import takes_traffic
from stackd.engine.state.task_state import SELF_TERMINATED, is_terminal
from stackd.engine.state.view import View

CRASH_LOOP_LENGTH = 2
"""Number of tasks in a row that end within their monitor period, after which the next one isn't waited for."""


def requests_wait(view: View, service: Service) -> bool:
    """Return True if no task serves a service that has run before, and one that is likely to serve is on its way."""
    if service.stop is not None or service.removing or service.frozen or service.iteration:
        return False
    if service.previous is None and not service.has_worked and not has_converged(view, service):
        return False
    if any(takes_traffic_on_all_ports(view, task) for task in view.each_task_of_service(service.id)):
        return False
    return any(_is_expected(view, service, slot, task) for slot in slots_of(view, service).values() for task in slot.live)


def connections_wait(view: View, service: Service) -> bool:
    """Return True if new TCP connections to a service's virtual IPs and published ports wait, like its requests.

    They wait for an inner tier's program to listen only with `hold_connections`, and otherwise until it has started.
    """
    holds = service.settings.holds_connections
    if holds is False or not requests_wait(view, service):
        return False
    if holds or not is_inner_tier(view, service):
        return True
    return not any(is_live(task) and is_loading(view, task) for task in view.each_task_of_service(service.id))


def takes_traffic_on_all_ports(view: View, task: Task) -> bool:
    """Return True if a task takes traffic on all the ports that it must serve."""
    status = view.status_of(task.id)
    has_listened = status.answer is not None or not is_loading(view, task)  # its node asks it only afterwards
    return takes_traffic(view, task) and not status.missing_ports and has_listened


def _is_expected(view: View, service: Service, slot: Slot, task: Task) -> bool:
    if is_terminal(view.status_of(task.id).state) or is_lost(view, task):
        return False
    if old_task_to_restart(view, service, slot) is not None:
        return True
    if is_unplaceable(view, task) and still_stopping(view, slot) is None:  # a predecessor may be about to make room
        return False
    earlier = [one for one in slot.tasks if one.version < task.version and one.spec == task.spec][-CRASH_LOOP_LENGTH:]
    crashed = [one for one in earlier if view.status_of(one.id).state in SELF_TERMINATED]
    if sum(not was_stable(view, service, one) for one in crashed) == CRASH_LOOP_LENGTH:
        return False
    if task.gate is not None and not task.replaces and task.gate.not_before - task.created_at >= WAIT_SECONDS * SECOND:
        return False
    outcome = view.outcomes.get(service.id)
    if outcome is None or outcome.cause is None or service.next is not None or task.spec != service.spec:
        return True
    if outcome.cause.kind is CauseKind.NO_NODE and task.node_id and not outcome.deadline.is_missed:
        return True  # another replica lacks a node, which says nothing about the version
    # The task's own version has failed, but may have recovered since.
    return outcome.cause.kind is not CauseKind.DEADLINE and bool(earlier) and was_stable(view, service, earlier[-1])

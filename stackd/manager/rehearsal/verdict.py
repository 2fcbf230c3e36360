"""Judges the copy of a rehearsal. A verdict's message never has a task's own words, which may quote data."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.outcome.service_outcomes import outcome_of
from stackd.engine.state.model import Service
from stackd.engine.state.model.data_operations import Rehearsal, RehearsalState
from stackd.engine.state.model.outcomes import Cause, CauseKind, OutcomeState
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import Availability, NodeState
from stackd.engine.state.view import View


def judge_copy(view: View, rehearsal: Rehearsal, expected: int) -> Rehearsal | None:
    """Return the rehearsal with the result of its `expected` number of services, or None if there is none yet."""
    services = sorted((row for row in view.services_of_stack(rehearsal.copy) if not row.removing), key=lambda row: row.name)
    if why := "the copy was removed" if len(services) < expected else _lack_of_nodes(view, rehearsal, services):
        return replace(rehearsal, state=RehearsalState.NOT_RUN, message=why)
    outcomes = [(row, outcome_of(view, row)) for row in services]
    for row, outcome in outcomes:
        if outcome.cause is not None and outcome.cause.kind is not CauseKind.DEPENDENCY:
            return _failed(view, rehearsal, row, outcome.cause)
    if any(outcome.state is not OutcomeState.CONVERGED for _, outcome in outcomes):
        return None
    results = (f"{_short_name(rehearsal, row)} {'completed' if row.iteration else 'started'}" for row in services)
    return replace(rehearsal, state=RehearsalState.PASSED, message=", ".join(results), output=())


def _lack_of_nodes(view: View, rehearsal: Rehearsal, services: list[Service]) -> str:
    for row in services:
        for task in view.each_task_of_service(row.id):
            status, node, report = view.status_of(task.id), view.nodes.get(task.node_id), view.node_statuses.get(task.node_id)
            if status.state is TaskState.PENDING and status.reason and not task.restarts:
                return f"{_short_name(rehearsal, row)} has no node: {status.error}"
            if task.node_id and not (
                node and report and node.availability is not Availability.DRAIN and report.state is not NodeState.DOWN
            ):
                return f"the node of {_short_name(rehearsal, row)} was lost or drained"
    return ""


def _failed(view: View, rehearsal: Rehearsal, service: Service, cause: Cause) -> Rehearsal:
    statuses = (view.status_of(task.id) for task in view.each_task_of_service(service.id))
    last = max((one for one in statuses if is_terminal(one.state)), key=lambda one: one.at, default=None)
    code = last.exit_code if last is not None else None
    how = "could not start" if cause.kind is CauseKind.REJECTED else "failed" if code is None else f"failed (exit {code})"
    return replace(
        rehearsal,
        state=RehearsalState.FAILED,
        message=f"{_short_name(rehearsal, service)} {how}",
        exit_code=code,
        output=rehearsal.output if code is not None and rehearsal.output else (cause.detail, *rehearsal.output),
    )


def _short_name(rehearsal: Rehearsal, service: Service) -> str:
    return service.name.removeprefix(rehearsal.private_name(""))

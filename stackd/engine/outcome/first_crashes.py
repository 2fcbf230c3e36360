"""Ends the wait for a first deployment whose program keeps crashing (`x-stackd.update.max_crashes`). Restarts go on.

Many programs crash until their database answers, so the crashes from before each dependency has converged are excused.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.outcome.causes import current_rollback
from stackd.engine.slots.ordering.start_order import dependencies_of
from stackd.engine.slots.restart_attempts import failure_count
from stackd.engine.slots.slots import slots_of
from stackd.engine.state.dirty import Scope
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.outcomes import Cause, CauseKind, ServiceOutcome
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.engine.update.rollout import after_failed_update, describe_failure


def count_crashes(view: View, service: Service, outcome: ServiceOutcome, scope: Scope) -> tuple[ServiceOutcome, Cause | None]:
    """Return the outcome with its excused crashes, and the failure if a replica in `scope` has reached the limit."""
    if not _has_limit(service, outcome):
        return outcome, None
    awaited = (view.outcomes.get(one.id) for one in dependencies_of(view, service))
    if not all(one and one.has_converged for one in awaited):
        return with_crashes_excused(view, service, outcome, scope), None
    crashes, task = _most_crashes(view, service, scope)
    if task is None or crashes - outcome.excused_crashes < service.settings.max_crashes:
        return outcome, None
    detail = f"gave up waiting at crash {crashes}: {describe_failure(view, service, task)}"
    detail = after_failed_update(current_rollback(view, service), detail)
    return outcome, Cause(kind=CauseKind.DEADLINE, service=service.name, detail=detail)


def with_crashes_excused(view: View, service: Service, outcome: ServiceOutcome, scope: Scope = None) -> ServiceOutcome:
    """Return an outcome for which the crashes so far don't count."""
    if not _has_limit(service, outcome):
        return outcome
    return replace(outcome, excused_crashes=max(outcome.excused_crashes, _most_crashes(view, service, scope)[0]))


def _has_limit(service: Service, outcome: ServiceOutcome) -> bool:
    """Return True if the service has a limit, and no version of it has ever worked."""
    has_worked = service.has_worked or outcome.has_converged or (service.previous and not service.previous.is_unproven)
    return bool(service.settings.max_crashes) and not has_worked and service.next is None


def _most_crashes(view: View, service: Service, scope: Scope) -> tuple[int, Task | None]:
    """Return the number of failures of the replica that has the most, and its last crashed task."""
    tasks = (task for slot in slots_of(view, service, scope).values() for task in slot.tasks)
    crashed = (task for task in tasks if view.status_of(task.id).state is TaskState.FAILED)
    return max(((failure_count(view, service, one), one) for one in crashed), key=lambda pair: pair[0], default=(0, None))

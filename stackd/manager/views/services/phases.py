"""Tells an ordinary start from one that is stuck, and says for how long a live version is still watched. Pure.

See design/releases.
"""

from __future__ import annotations

import math

from stackd.api.views import ACT, ProblemView
from stackd.base.time import SECOND, Instant
from stackd.engine.orchestrate.ready_gate import first_answer_due
from stackd.engine.outcome.failure_evidence import Symptom
from stackd.engine.slots import readiness
from stackd.engine.slots.health import PROGRESSING, ServiceCondition
from stackd.engine.slots.releases.ready_answers import answer_of, ready_tasks
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.slots.routes.unreachable_tasks import nodes_holding_update
from stackd.engine.slots.slots import Slot, slots_of, spec_of
from stackd.engine.state.model import Service, Task
from stackd.engine.state.routes.listening import misplaced_sockets
from stackd.engine.state.services.task_waits import VOLUME_UNCHECKED
from stackd.engine.state.view import View
from stackd.manager.views.services.evidence import pending_witness
from stackd.manager.views.services.ports import OTHER_SOCKET_NS, SLOW_START_NS

_SIGNS_OF_A_START = (
    Symptom.UNFINISHED,
    Symptom.NOT_CHECKED,
    Symptom.NOT_LISTENING,
    Symptom.FAILING_REQUEST,
    Symptom.FAILING_CHECK,
)


def is_starting(
    view: View, service: Service, trouble: ServiceCondition | None, problem: ProblemView | None, now: Instant
) -> bool:
    """Return True if a service shows only what healthy programs show at their start, and for no longer than they do."""
    if trouble is None:
        return first_answer_due(view, service) > now or _fails_first_requests(view, service, now)
    if problem is None:
        return False
    if problem.code == VOLUME_UNCHECKED and trouble.task is not None:
        return _is_young(view, service, trouble.task, now)
    if trouble.health != PROGRESSING or problem.level == ACT or problem.kind in ("rolled-back", "canary"):
        return False
    witness = pending_witness(view, service)
    return witness is not None and witness.symptom in _SIGNS_OF_A_START and _is_young(view, service, witness.task, now)


def _fails_first_requests(view: View, service: Service, now: Instant) -> bool:
    """Return True if a new task fails `x-stackd.ready`, which doesn't keep a first deployment from converging."""
    if not service.settings.ready_path or service.id in view.rollouts:
        return False
    for task in ready_tasks(view, service):
        answer = answer_of(view, service, task)
        if answer is not None and answer.fails and _is_young(view, service, task, now):
            return True
    return False


def _is_young(view: View, service: Service, task: Task, now: Instant) -> bool:
    status = view.status_of(task.id)
    patience = max(SLOW_START_NS, readiness.start_period(spec_of(view, task.spec)))
    if misplaced_sockets(status.listeners or (), status.missing_ports):
        patience = OTHER_SOCKET_NS
    if deadline := service.settings.update.progress_deadline_ns:
        patience = min(patience, deadline // 2)  # the hint must come before the failure
    return now < (status.started_at or task.created_at) + patience


def watched_seconds(view: View, service: Service, now: Instant) -> int:
    """Return the time until an update completes, once each replica has a ready task of its version. Otherwise return 0."""
    rollout = active_rollout(view, service)
    if rollout is None or rollout.awaited or service.next is not None or nodes_holding_update(view, service):
        return 0
    ends = []
    for slot in slots_of(view, service).values():
        new = [task for task in slot.live if task.spec == service.spec and not task.is_canary]
        if new and readiness.is_running_and_healthy(view, new[0]):
            ends.append(rollout.monitor_until or _watch_end(view, service, slot, new[0]))
        elif slot.live:
            return 0
    seconds = (max(ends, default=0) - now) / SECOND
    if seconds < -1:  # something else holds it up, which the service's message names
        return 0
    return max(1, math.ceil(seconds))


def _watch_end(view: View, service: Service, slot: Slot, task: Task) -> Instant:
    """Predict the end of the last monitor period. Without a health check, that begins when the predecessor stops."""
    if len(slot.live) > 1 and not readiness.is_checked(view, task):
        return readiness.monitor_end(view, service, readiness.takes_over_at(view, service, slot, task))
    return readiness.stable_at(view, service, slot, task)

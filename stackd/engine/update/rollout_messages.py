"""Writes the status message of a rolling update, such as "update in progress; continuing at 12:00:10 UTC (delay)".

`engine.reconcile` calls `update_rollout_message` after the scheduler, so that the message can name a task that has found no
node. `updater` takes the final message from `describe_completion`.
"""

from __future__ import annotations

from datetime import UTC, datetime

from stackd.base.time import SECOND, Instant
from stackd.engine.slots.canary_state import describe_verdict
from stackd.engine.slots.ordering.stop_order import awaited_dependents, is_ready_to_stop
from stackd.engine.slots.readiness import is_running_and_healthy, monitor_end, ready_at
from stackd.engine.slots.rollout_state import update_config_of
from stackd.engine.slots.slots import is_live, is_unplaceable
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.status import Rollout
from stackd.engine.state.values import ACTIVE, RolloutState
from stackd.engine.state.values.canary import CanaryPhase, CanaryVerdict
from stackd.engine.state.view import View
from stackd.engine.update.rollout import describe_blocking_task, put_rollout

_CANARY_MESSAGES = {
    CanaryPhase.STARTING: "canary is starting",
    CanaryPhase.OBSERVING: "canary is running",
    CanaryPhase.WAITING: "canary is waiting for a decision",
}


def update_rollout_message(draft: Draft, service: Service) -> None:
    """Store the message of an active rollout: its progress, or the reason why it is blocked."""
    rollout = draft.rollouts.get(service.id)
    if rollout is None or rollout.state not in ACTIVE:
        return
    if rollout.canary is not None and rollout.canary.has_tasks:
        subject = "canary"
        message = _CANARY_MESSAGES[rollout.canary.phase]
    else:
        subject = _subject(rollout)
        message = f"{subject} in progress"
        if rollout.cause:
            message += f": {rollout.cause}"
        message += _canary_note(rollout)
    if wait := _describe_wait(draft, service, rollout):
        message += f"; {wait}"
    if any(is_live(task) and is_unplaceable(draft, task) for task in draft.transitioning_tasks(service.id)):
        message = f"{subject} waits for {describe_blocking_task(draft, service)}"
    put_rollout(draft, rollout, message=message)


def _subject(rollout: Rollout) -> str:
    return "rollback" if rollout.state is RolloutState.ROLLBACK_STARTED else "update"


def _describe_wait(view: View, service: Service, rollout: Rollout) -> str:
    """Describe the dependents, the monitor period or the delay that a rollout is waiting for, or return ""."""
    if rollout.failing_answers:
        return f"waiting, because {rollout.failing_answers}"
    if is_ready_to_stop(view, service) and awaited_dependents(view, service):
        names = ", ".join(sorted(awaited_dependents(view, service)))
        return f"waiting for {names} to stop first"

    replicas_left = rollout.total - rollout.done
    first_batch_ends = _monitor_ends_of_first_batch(view, service, rollout)
    until = rollout.monitor_until or max(first_batch_ends, default=Instant(0))
    if until > view.now:
        has_more_batches = replicas_left > len(first_batch_ends)
        tasks = "first batch" if has_more_batches else "new tasks"
        return f"monitoring the {tasks} until {_format_time(until)} (monitor)"

    config = update_config_of(service, rollout)
    if not config.delay_ns or replicas_left <= 0:
        return ""
    delay_ends = [at for at in rollout.not_before if at > view.now]
    batch = config.parallelism or replicas_left
    if len(delay_ends) < batch:
        return ""  # other replicas can be updated meanwhile
    return f"continuing at {_format_time(min(delay_ends))} (delay)"


def _monitor_ends_of_first_batch(view: View, service: Service, rollout: Rollout) -> list[Instant]:
    """Return the end of each ready new task's monitor period, or an empty list once a replica is done."""
    if rollout.done:
        return []
    new = (task for task in view.transitioning_tasks(service.id) if task.rollout == rollout.generation and task.replaces)
    return [monitor_end(view, service, ready_at(view, task)) for task in new if is_running_and_healthy(view, task)]


def _format_time(at: Instant) -> str:
    """Format a time of day in UTC, rounded up to the second."""
    seconds = (at + SECOND - 1) // SECOND
    return f"{datetime.fromtimestamp(seconds, UTC):%H:%M:%S} UTC"


def describe_completion(rollout: Rollout) -> str:
    """Return the final message of an active rolling update or rollback that has replaced all tasks."""
    message = f"{_subject(rollout)} completed"
    if rollout.cause:
        message += f"; caused by: {rollout.cause}"
    elif rollout.failed:
        message += f" with {len(rollout.failed)} failed tasks"
    return message + _canary_note(rollout)


def _canary_note(rollout: Rollout) -> str:
    """Return a note to append to a rolling update's status message if its canary did not pass, or ""."""
    canary = rollout.canary
    if canary is None or canary.verdict in (None, CanaryVerdict.PASSED):
        return ""
    return f"; {describe_verdict(canary)}"

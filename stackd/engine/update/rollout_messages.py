"""The status message of a rolling update: its progress, what it waits for, and how it ended."""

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
    """Update the rollout's message with its progress or the reason why it is blocked. This runs after scheduling."""
    rollout = draft.rollouts.get(service.id)
    if rollout is None or rollout.state not in ACTIVE:
        return
    what = "rollback" if rollout.state is RolloutState.ROLLBACK_STARTED else "update"
    going = f"{what} in progress: {rollout.cause}" if rollout.cause else f"{what} in progress"
    if rollout.canary is not None and rollout.canary.has_tasks:
        what, going = "canary", _CANARY_MESSAGES[rollout.canary.phase]
    else:
        going += _canary_note(rollout)
    stuck = any(is_live(task) and is_unplaceable(draft, task) for task in draft.transitioning_tasks(service.id))
    if delays := _describe_wait(draft, service, rollout):
        going = f"{going}; {delays}"
    put_rollout(draft, rollout, message=f"{what} waits for {describe_blocking_task(draft, service)}" if stuck else going)


def _describe_wait(view: View, service: Service, rollout: Rollout) -> str:
    """Describe the dependents, the monitor period or the delay that a rollout is waiting for, or return ""."""
    if is_ready_to_stop(view, service) and (dependents := awaited_dependents(view, service)):
        return f"waiting for {', '.join(sorted(dependents))} to stop first"
    config, left = update_config_of(service, rollout), rollout.total - rollout.done
    new = (task for task in view.transitioning_tasks(service.id) if task.rollout == rollout.generation and task.replaces)
    first = [
        monitor_end(view, service, ready_at(view, task))
        for task in new
        if is_running_and_healthy(view, task) and not rollout.done
    ]
    if (until := rollout.monitor_until or max(first, default=Instant(0))) > view.now:
        return f"monitoring the {'first batch' if left > len(first) else 'new tasks'} until {_format_time(until)} (monitor)"
    delays = [at for at in rollout.not_before if at > view.now]
    is_delayed = config.delay_ns and left > 0 and len(delays) >= (config.parallelism or left)
    return f"continuing at {_format_time(min(delays))} (delay)" if is_delayed else ""


def _format_time(at: Instant) -> str:
    """Format a time of day in UTC, rounded up to the second."""
    return f"{datetime.fromtimestamp(-(-at // SECOND), UTC):%H:%M:%S} UTC"


def describe_completion(rollout: Rollout) -> str:
    """Return the final message of an active rolling update or rollback that has replaced all tasks."""
    what = "rollback" if rollout.state is RolloutState.ROLLBACK_STARTED else "update"
    failures = f" with {len(rollout.failed)} failed tasks" if rollout.failed else ""
    detail = f"; caused by: {rollout.cause}" if rollout.cause else failures
    return f"{what} completed{detail}{_canary_note(rollout)}"


def _canary_note(rollout: Rollout) -> str:
    """Return a note to append to a rolling update's status message if its canary did not pass, or ""."""
    canary = rollout.canary
    if canary is None or canary.verdict in (None, CanaryVerdict.PASSED):
        return ""
    return f"; {describe_verdict(canary)}"

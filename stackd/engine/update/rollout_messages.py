"""The status message of a rolling update: its progress, what it waits for, and how it ended."""

from __future__ import annotations

from stackd.engine.slots.canary_state import describe_verdict
from stackd.engine.slots.health import explain_rollout_delay
from stackd.engine.slots.rollout_state import update_config_of
from stackd.engine.slots.slots import is_live, is_unplaceable
from stackd.engine.state.canary import CanaryPhase, CanaryVerdict
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.status import Rollout
from stackd.engine.state.values import ACTIVE, RolloutState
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
    if delays := explain_rollout_delay(rollout, update_config_of(service, rollout), draft.now):
        going = f"{going}; {delays}"
    put_rollout(draft, rollout, message=f"{what} waits for {describe_blocking_task(draft, service)}" if stuck else going)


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

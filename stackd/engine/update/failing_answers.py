"""Holds an update while its new version answers nearly all visitors with 5xx, and fails it if that lasts (design/releases).

The leader judges the proxies' counts (`manager.ingress.answer_judge`). The time allowed is that of `x-stackd.ready`.
"""

from __future__ import annotations

from functools import partial

from stackd.base.time import Instant
from stackd.engine.slots.canary_state import unfinished_canary
from stackd.engine.slots.ordering.start_order import dependencies_of, reachable
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.releases.stack_needs import needed_services
from stackd.engine.state.status import Rollout
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View
from stackd.engine.update.check_failures import dependencies_ready_since, failure_time
from stackd.engine.update.rollout import act_on_failure, put_rollout
from stackd.spec.stack import FailureAction


def awaits_verdict(rollout: Rollout) -> bool:
    """Return True for an update that is running, or that has paused with such errors and may recover."""
    return rollout.state is RolloutState.UPDATING or (rollout.state is RolloutState.PAUSED and bool(rollout.failing_answers))


def answers_fail_at(view: View, service: Service, since: Instant) -> Instant | None:
    """Return the time at which errors that began at `since` fail a service's update, or None if they decide nothing now."""
    config = service.settings.update
    if config.failure_action is FailureAction.CONTINUE or config.max_failure_ratio >= 1:
        return None
    if service.is_shutting_down or service.frozen or service.stop is not None:
        return None
    if unfinished_canary(view, service) is not None:
        return None  # it has a stricter judge
    dependencies = [*reachable(service, partial(dependencies_of, view)), *needed_services(view, service.stack)]
    ready_since = dependencies_ready_since(view, service, dependencies)
    if ready_since is None:
        return None
    return failure_time(service, max(since, ready_since), (service,)) or None


def hold_update(draft: Draft, rollout: Rollout, errors: str) -> Rollout:
    """Keep an update from replacing further tasks and from completing."""
    return put_rollout(draft, rollout, failing_answers=errors, failing_since=rollout.failing_since or draft.now)


def release_update(draft: Draft, rollout: Rollout) -> None:
    """Let an update go on. The time for which it was held doesn't count against its progress deadline."""
    put_rollout(draft, rollout, failing_answers="", failing_since=Instant(0), progress_at=draft.now)


def fail_held_update(draft: Draft, service: Service, rollout: Rollout, errors: str) -> None:
    """Take an update's failure action. One that pauses keeps its errors, so that its running tasks don't count as recovered."""
    act_on_failure(draft, service, hold_update(draft, rollout, errors), service.settings.update.failure_action, errors)

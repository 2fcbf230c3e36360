"""Decides when a failing `x-stackd.ready` request fails a release, and takes the failure actions (design/releases).

`release_check` calls this module in two situations:

- During an update, a new task keeps answering 5xx: `find_failing_task` and `fail_update`. Only 5xx counts here. A program that
  doesn't answer may still be loading, and has until the progress deadline.
- After all updates, the request fails, as when a new `db` breaks an unchanged `web`: `fail_switched_tier`. A *tier* is a
  service that the release has changed.

The first error fails nothing, because applications often reconnect to a replaced database only after an error.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from stackd.base.time import Instant, after
from stackd.engine.slots.canary_state import unfinished_canary
from stackd.engine.slots.ordering.start_order import dependencies_of, desired_task_count, reachable
from stackd.engine.slots.readiness import ready_at
from stackd.engine.slots.releases.ready_answers import answer_of, check_of, declared_path, must_pass, ready_tasks
from stackd.engine.slots.rollout_state import active_rollout, update_config_of
from stackd.engine.slots.slot_set import task_name
from stackd.engine.slots.slots import is_finished, is_live, is_lost, slots_of
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RolloutState
from stackd.engine.state.values.ready_checks import ERROR_WAIT, ReadyAnswer, ReleaseCheck
from stackd.engine.state.view import View
from stackd.engine.update.canary import fail_canary
from stackd.engine.update.rollout import act_on_failure, put_rollout, start_rollout
from stackd.spec.stack import FailureAction, UpdateConfig


class FailingTask(NamedTuple):
    """A new task that answers 5xx. It fails its release at `due`. A `due` of 0 means that no time limit is running."""

    task: Task
    answer: ReadyAnswer
    due: Instant


def find_failing_task(view: View, service: Service) -> FailingTask | None:
    """Return the new task that has answered 5xx for longest, with the time at which it fails the service's update.

    While a task is returned, its `due` replaces the update's ordinary progress deadline (`outcome.deadlines`). So a `due` of 0
    lets the update wait without a limit, whereas None leaves the progress deadline in force.
    """
    check = check_of(view, service)
    if check is None or not declared_path(service):
        return None
    if active_rollout(view, service) is None:
        return None
    failing = []
    for task in view.each_task_of_service(service.id):
        answer = answer_of(view, service, task, check.asked_at)
        if answer is None or not answer.errors_since:
            continue
        if _is_starting(view, task) and must_pass(view, service, task):
            failing.append((task, answer))
    if not failing:
        return None
    task, answer = min(failing, key=lambda pair: (pair[1].errors_since, pair[0].id))

    # Errors count against the task only while its dependencies work.
    dependencies = reachable(service, partial(dependencies_of, view))
    if any(active_rollout(view, dependency) for dependency in dependencies):
        return FailingTask(task, answer, due=Instant(0))  # the dependency's update has a deadline of its own
    since = dependencies_ready_since(view, service, dependencies)
    if since is None:
        return None  # a dependency is down, so the progress deadline decides
    return FailingTask(task, answer, due=failure_time(service, max(since, answer.errors_since)))


def _is_starting(view: View, task: Task) -> bool:
    """Return True if a task may still become ready. A task stays STARTING until it has passed the request."""
    if view.status_of(task.id).state is not TaskState.STARTING:
        return False
    return is_live(task) and not is_lost(view, task)


def dependencies_ready_since(view: View, service: Service, dependencies: Sequence[Service]) -> Instant | None:
    """Return the time since which all dependencies have been ready, but no earlier than the start of the service's update.

    Return None if a dependency is down, or has a queued version.
    """
    times = []
    if rollout := view.rollouts.get(service.id):
        times.append(rollout.started_at)
    for dependency in dependencies:
        if not _is_expected_to_run(view, dependency):
            continue
        tasks = list(ready_tasks(view, dependency))
        if not tasks or dependency.next is not None:
            return None
        # Repeated restarts don't count, or a dependency in a crash loop would excuse the errors for ever.
        times += [ready_at(view, task) for task in tasks if task.failures <= 1]
    return max(times, default=Instant(0))


def _is_expected_to_run(view: View, service: Service) -> bool:
    """Return False for a job, a service without replicas, and a service whose tasks have all ended for good."""
    is_job = bool(service.iteration)
    if is_job or not desired_task_count(view, service):
        return False
    slots = slots_of(view, service).values()
    has_ended = bool(slots) and all(is_finished(view, slot) for slot in slots)
    return not has_ended


def failure_time(asked: Service, since: Instant, tiers: Sequence[Service] = ()) -> Instant:
    """Return the time at which errors that began at `since` fail a release, or 0 if the stack file turns the limit off.

    `asked` is the service that declares `x-stackd.ready`, and whose tasks answer with errors. `tiers` are services that the
    release has changed. The errors may last for the first of these durations that exists:

    1. the `progress_deadline` of `asked`, if its stack file sets one. That explicit value is stored as `ready_deadline_ns`;
    2. the longest `progress_deadline` of the `tiers` that differs from the default;
    3. `ERROR_WAIT`.
    """
    limits = {tier.settings.update.progress_deadline_ns for tier in tiers} - {UpdateConfig().progress_deadline_ns}
    if asked.settings.ready_deadline_ns is not None:
        limits = {asked.settings.ready_deadline_ns}
    if 0 in limits:
        return Instant(0)
    return after(since, max(limits, default=ERROR_WAIT))


def describe_answer(service: Service, task: Task, answer: ReadyAnswer) -> str:
    return f"{task_name(service, task)} {answer.describe()}"


def fail_update(draft: Draft, service: Service, failing: FailingTask) -> None:
    """Take the failure action of the update or canary whose task keeps answering 5xx."""
    rollout = active_rollout(draft, service)
    if rollout is None:
        return
    cause = describe_answer(service, failing.task, failing.answer)
    if unfinished_canary(draft, service) is not None:
        fail_canary(draft, service, rollout, f"its canary {cause}", failing.task)
        return
    rollout = put_rollout(
        draft,
        rollout,
        failed=(*rollout.failed, failing.task.id),
        failed_slots=(*rollout.failed_slots, slot_key(failing.task)),
        progress_at=draft.now,
    )
    act_on_failure(draft, service, rollout, _failure_action(service, rollout), cause)


def has_replaced_tasks(view: View, check: ReleaseCheck, tier: Service) -> bool:
    """Return True if a tier has completed an update for a release, and still runs that version."""
    rollout = view.rollouts.get(tier.id)
    if rollout is None or rollout.state is not RolloutState.COMPLETED:
        return False
    if rollout.completed_at < check.started_at:
        return False  # the update belongs to an earlier release
    if rollout.target != tier.spec:
        return False
    return tier.next is None and tier.stop is None


def fail_switched_tier(draft: Draft, tier: Service, cause: str) -> None:
    """Take the failure action of a tier whose update has completed.

    A COMPLETED rollout can't pause or roll back. So start another rollout with all replicas done, and fail that rollout.
    """
    total = desired_task_count(draft, tier)
    reopened = start_rollout(draft, tier, RolloutState.UPDATING, "update reopened", total=total)
    reopened = put_rollout(draft, reopened, done=total)
    action = _failure_action(tier, reopened)
    if tier.previous is not None and tier.previous.spec == tier.spec:
        # The tier's settings, such as `replicas`, have changed since its update, so `previous` already has the failing spec. A
        # rollback would restore the earlier settings, and leave the failing tasks running.
        action = FailureAction.PAUSE
    act_on_failure(draft, tier, reopened, action, cause)


def _failure_action(service: Service, rollout: Rollout) -> FailureAction:
    action = update_config_of(service, rollout).failure_action
    if action is FailureAction.CONTINUE:
        # A task that fails the request never becomes ready, and the update waits for that task before it moves on to the next
        # replica. So the update can't continue.
        return FailureAction.PAUSE
    return action

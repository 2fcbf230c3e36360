"""Defines when a task is ready, a version is proven, and a new task has failed, for both executors (design/releases).

Only this module reads the `monitor` period. A program that crashes at its start is briefly ready too, so each judgement beyond
`is_running_and_healthy` is a time for which the task must have stayed so.
"""

from __future__ import annotations

from collections.abc import Sequence

from stackd.base.time import MILLISECOND, MINUTE, SECOND, Duration, Instant, after
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.slots.rollout_state import active_rollout, update_config_of
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, is_live, spec_of
from stackd.engine.state.dirty import stability_wakeup_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import SELF_TERMINATED, EarlyCheck, TaskState, is_terminal
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View
from stackd.spec.stack import TaskSpec

EARLY_FAILURE_WINDOW = Duration(500 * MILLISECOND)
"""Time within which a broken program usually exits, for example on a missing file or a bad setting."""

LOADING_TIME = Duration(3 * SECOND)
"""Time within which a server that listens first, such as gunicorn, usually fails to load a broken application."""

EXTRA_MONITOR_MAX = Duration(MINUTE)
"""Most that a replica's failures add to its monitor period."""


def is_running_and_healthy(view: View, task: Task) -> bool:
    """Return True if a task is ready: its health check passes or, without one, it has listened where its predecessor did. Its
    node reports it as RUNNING only then (design/releases).
    """
    status = view.status_of(task.id)
    return status.state is TaskState.RUNNING and not status.failed_check


def is_loading(view: View, task: Task) -> bool:
    """Return True if the program of a task without a health check has started, and its node says that it has yet to listen."""
    status = view.status_of(task.id)
    if status.state is not TaskState.STARTING or status.check_interval_ns:
        return False
    return status.serves_early or bool(status.missing_ports)


def ready_at(view: View, task: Task) -> Instant:
    """Return the time at which a task first became ready, or 0."""
    return view.status_of(task.id).running_at


def monitor_end(view: View, service: Service, start: Instant) -> Instant:
    """Return the end of a monitor period that begins at `start`. A rollback has a period of its own."""
    return after(start, update_config_of(service, view.rollouts.get(service.id)).monitor_ns)


def early_failure_end(view: View, service: Service, start: Instant) -> Instant:
    return min(after(start, EARLY_FAILURE_WINDOW), monitor_end(view, service, start))


def loading_time(view: View, service: Service, task: Task) -> Duration:
    """Return how long a task must have listened before it is ready. Only an unproven one beside its predecessor has to wait."""
    old = view.tasks.get(task.replaces)
    if old is None or not (is_live(old) and is_running_and_healthy(view, old)) or is_proven(view, service, task):
        return Duration(0)
    return Duration(min(LOADING_TIME, monitor_end(view, service, Instant(0))))


def stable_at(view: View, service: Service, slot: Slot, task: Task) -> Instant:
    """Return the end of a ready task's monitor period. Each failure before it doubles the period, so that a crash loop doesn't
    look healthy between two crashes.
    """
    start = ready_at(view, task)
    end = monitor_end(view, service, start)
    if failures := len(consecutive_failures(view, slot, task)):
        return min(after(start, Duration(max(end - start, SECOND) << failures)), after(end, EXTRA_MONITOR_MAX))
    return end


def confirmation_time(view: View, service: Service, task: Task) -> Duration:
    """Return how long after becoming ready a task must be confirmed by its node, or 0. A dead node reports no crash either."""
    period = Duration(monitor_end(view, service, Instant(0)))
    return Duration(0) if task.iteration or period <= EARLY_FAILURE_WINDOW or is_proven(view, service, task) else period


def is_confirmed(view: View, service: Service, task: Task) -> bool:
    """Return False while a task's node owes that confirmation, unless `monitor` has been shortened since."""
    return not _owes_confirmation(view, task, Duration(monitor_end(view, service, Instant(0))))


def _owes_confirmation(view: View, task: Task, period: Duration) -> bool:
    return 0 < view.status_of(task.id).unconfirmed_ns <= period


def is_stable(view: View, service: Service, slot: Slot, task: Task) -> bool:
    return (
        is_running_and_healthy(view, task)
        and is_confirmed(view, service, task)
        and view.has_passed(stable_at(view, service, slot, task))
    )


def was_stable(view: View, service: Service, task: Task) -> bool:
    """Return True if a task has outlived one monitor period, whatever became of it afterwards."""
    status, start = view.status_of(task.id), ready_at(view, task)
    end = status.at if is_terminal(status.state) else view.now
    return bool(start) and is_confirmed(view, service, task) and monitor_end(view, service, start) <= end


def takes_over_at(view: View, service: Service, slot: Slot, task: Task) -> Instant:
    """Return the time from which a ready task of a proven version can be left alone with its replica.

    Without a health check, nothing shows that the program has finished starting, so a predecessor stays until it is stable. A
    replica that has crashed after its turn repeats the update's `delay`, in which it can crash again.
    """
    if task.failures and not task.replaces and (rollout := active_rollout(view, service)) is not None:
        delay_end = after(ready_at(view, task), update_config_of(service, rollout).delay_ns)
        return max(stable_at(view, service, slot, task), delay_end)
    has_predecessor = bool(task.replaces) and len(slot.live) > 1
    if task.failures or (has_predecessor and not is_checked(view, task)):
        return stable_at(view, service, slot, task)
    return early_failure_end(view, service, ready_at(view, task))


def healthy_at(view: View, service: Service, task: Task) -> Instant | None:
    """Return the time from which a task that became ready meets `depends_on: service_healthy`: at once with a health check,
    and otherwise after `update_config.monitor`, also in a rollback. The image's own check counts only for a proven version.
    Return None until the node has confirmed that period.
    """
    has_check = is_checked(view, task) if task.early_check is EarlyCheck.RUN else has_health_check(spec_of(view, task.spec))
    period = Duration(0) if has_check else service.settings.update.monitor_ns
    return None if _owes_confirmation(view, task, period) else after(ready_at(view, task), period)


def proves(view: View, service: Service, rollout: Rollout, started: Sequence[tuple[Slot, Task]]) -> bool:
    """Return True if the `started` tasks of an update prove its version: all of them are stable, or a whole batch is. For the
    rollback to a version that has worked, it is enough that they are ready.
    """
    is_known = rollout.state is RolloutState.ROLLBACK_STARTED and service.has_worked
    passed = sum(
        is_running_and_healthy(view, task) if is_known else is_stable(view, service, slot, task) for slot, task in started
    )
    return 0 < min(update_config_of(service, rollout).parallelism or len(started), len(started)) <= passed


def has_proof(rollout: Rollout) -> bool:
    """Return True if an update has recorded its proof."""
    return rollout.proven_at > 0


def is_proven(view: View, service: Service, task: Task) -> bool:
    """Return True if a task's version has been proven by its update, or has converged."""
    if task.spec != service.spec:
        return any(one and one.spec == task.spec and not one.is_unproven for one in (*service.outgoing, service.previous))
    if (rollout := active_rollout(view, service)) is not None:
        return has_proof(rollout)
    return service.has_worked or has_converged(view, service)


def has_converged(view: View, service: Service) -> bool:
    outcome = view.outcomes.get(service.id)
    return outcome is not None and outcome.has_converged and outcome.spec_version == service.spec_version


def has_failed(view: View, service: Service, rollout: Rollout, task: Task) -> bool:
    """Return True if a live task of the new version fails its update: it ends or turns unhealthy within the monitor period, or
    it crashes later, and either not for the first time or for good. What its node does to it doesn't count.
    """
    status = view.status_of(task.id)
    if status.is_interrupted or (task.rollout != rollout.generation and status.at <= rollout.started_at):
        return False
    if status.state not in SELF_TERMINATED:
        # After an early check, Docker still reports the regular one that failed before it. That task is only missing.
        is_unhealthy = status.state is TaskState.RUNNING and bool(status.failed_check)
        return is_unhealthy and task.early_check is not EarlyCheck.RUN and not was_stable(view, service, task)
    is_early = not ready_at(view, task) or status.at <= monitor_end(view, service, ready_at(view, task))
    if status.state is TaskState.COMPLETE:
        return is_early and may_restart(view, task)
    is_new = task.rollout == rollout.generation or task.created_at >= rollout.started_at
    return is_early or (is_new and (task.failures > 0 or not may_restart(view, task)))


def consecutive_failures(view: View, slot: Slot, task: Task) -> list[Task]:
    """Return the consecutive failed tasks of the same spec that precede `task` in its slot, oldest first. Records that
    are about to be deleted are skipped, so that their deletion changes nothing.
    """
    failed: list[Task] = []
    for other in reversed(slot.tasks):
        if other.id == task.id or other.version > task.version or other.desired is TaskState.REMOVE:
            continue
        if not view.status_of(other.id).has_failed or other.spec != task.spec:
            break
        failed.append(other)
    return failed[::-1]


def schedule_stability_check(slots: SlotSet) -> None:
    """Set a timer for when all ready tasks are stable. It writes a log entry, because readers know only the last one's time."""
    draft, service = slots.draft, slots.service
    if not service.iteration:
        times = (
            stable_at(draft, service, slot, task) for slot in slots for task in slot.live if is_running_and_healthy(draft, task)
        )
        draft.wake(max(times, default=Instant(0)), stability_wakeup_key(service.id))


def has_health_check(spec: TaskSpec) -> bool:
    """Return True if a spec names a command that checks its tasks. Only a node can tell whether the image has one."""
    check = spec.container.healthcheck
    return check is not None and check.test[:1] in (("CMD",), ("CMD-SHELL",))


def is_checked(view: View, task: Task) -> bool:
    """Return True if a task that has started has a health check, from its spec or from its image."""
    return bool(view.status_of(task.id).check_interval_ns) or has_health_check(spec_of(view, task.spec))


def start_period(spec: TaskSpec) -> Duration:
    """Return the time that a spec's health check allows for starting."""
    check = spec.container.healthcheck
    return Duration(0) if check is None or check.test[:1] == ("NONE",) else check.start_period_ns

"""Read-only service health, with one-line explanations of why a task is not running or a service has not converged.

The health values are:

- `healthy`: the service is in its desired state.
- `progressing`: it is converging without errors.
- `degraded`: tasks fail or cannot be scheduled, and are retried.
- `failed`: no progress is possible without user action.
- `stopped`: a user has stopped it, and its tasks have ended.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import NamedTuple

from stackd.base.ids import NodeId
from stackd.base.time import SECOND
from stackd.base.waiting import AFTER_FAULT
from stackd.engine.slots.canary_state import stable_version, unfinished_canary
from stackd.engine.slots.crash_loops import find_crash_loop
from stackd.engine.slots.jobs.runs import is_complete, runs_of, wanted_completions
from stackd.engine.slots.lost_writers import describe_writer_wait
from stackd.engine.slots.ordering.members import describe_override, describe_wait
from stackd.engine.slots.ordering.start_order import startup_wait_reason
from stackd.engine.slots.ordering.update_order import update_blockers
from stackd.engine.slots.readiness import consecutive_failures, is_confirmed, ready_at, stable_at
from stackd.engine.slots.releases.grace_periods import grace_period
from stackd.engine.slots.releases.ready_answers import awaits_answers, comparison_of, rejection_cause
from stackd.engine.slots.restart_policy import may_restart, restart_policy_of
from stackd.engine.slots.routes.request_draining import finish_time
from stackd.engine.slots.routes.unreachable_tasks import (
    describe_paths,
    nodes_holding_update,
    stay_beyond_entries,
    unreachable_nodes,
)
from stackd.engine.slots.slot_set import task_name
from stackd.engine.slots.slots import (
    DesiredSpec,
    Slot,
    accepts_tasks,
    is_down,
    is_finished,
    is_live,
    is_lost,
    is_paused,
    is_running,
    node_eviction_reason,
    node_matches,
    slots_of,
)
from stackd.engine.state.dirty import Scope, SlotKey
from stackd.engine.state.model import Service, Task
from stackd.engine.state.services.member_groups import has_members
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState, is_terminal
from stackd.engine.state.values import ACTIVE, PAUSED, RolloutState
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceMode

HEALTHY = "healthy"
PROGRESSING = "progressing"
DEGRADED = "degraded"
FAILED = "failed"
STOPPED = "stopped"


class ServiceHealth(NamedTuple):
    """A service's health and a message that explains it. `converged` is True if every replica runs or has completed the desired
    spec, with no surplus replicas and no unfinished update.
    """

    health: str
    converged: bool
    message: str


class ConditionKind(enum.StrEnum):
    """Category of the condition that keeps a service from converging."""

    UNDERWAY = "underway"
    FROZEN = "frozen"
    PAUSED = "paused"
    FAILING = "failing"
    GIVEN_UP = "given-up"
    WAITING = "waiting"
    TURN = "turn"
    STOPPED = "stopped"
    UNREACHABLE = "unreachable"
    READY = "ready"


class ServiceCondition(NamedTuple):
    """A condition that keeps a service from converging, with its message. `task` is the affected task, if any."""

    health: str
    kind: ConditionKind
    what: str
    why: str = ""
    task: Task | None = None
    wait: str = ""
    """The reason why the service's update waits in addition."""

    @property
    def message(self) -> str:
        return "; ".join(filter(None, (self.wait, f"{self.what}: {self.why}" if self.why else self.what)))


class _LazyCondition(NamedTuple):
    """A reason why a service has not converged, whose text is built only on demand, because only one of thousands may be shown.

    `is_stop` is True if the reason is that old tasks are still stopping.
    """

    health: str
    what: Callable[[], str]
    kind: ConditionKind = ConditionKind.UNDERWAY
    task: Task | None = None
    why: Callable[[], str] = str
    is_stop: bool = False

    def resolve(self) -> ServiceCondition:
        return ServiceCondition(self.health, self.kind, self.what(), self.why(), self.task)


def service_health(view: View, service: Service, scope: Scope = None) -> ServiceHealth:
    """Return a service's health and the main reason why it has not converged. With `scope`, check only those slots."""
    condition = service_condition(view, service, scope)
    return ServiceHealth(HEALTHY, True, "") if condition is None else ServiceHealth(condition.health, False, condition.message)


def service_condition(view: View, service: Service, scope: Scope = None) -> ServiceCondition | None:
    """Return the most severe condition that keeps the service from converging, or None if it has converged."""
    if service.frozen:
        return ServiceCondition(FAILED, ConditionKind.FROZEN, AFTER_FAULT, service.frozen)
    if service.keeps_serving and service.iteration:
        return ServiceCondition(PROGRESSING, ConditionKind.UNDERWAY, "removed, but its running attempt is left to finish")
    if service.keeps_serving:
        return ServiceCondition(
            PROGRESSING,
            ConditionKind.UNDERWAY,
            "removed, but still serving until its successor has converged or a job has ended",
        )
    if service.removing:
        left = len(view.tasks_of_service(service.id))
        return ServiceCondition(PROGRESSING, ConditionKind.UNDERWAY, f"being removed, {_count_phrase(left)} left")
    if service.spec not in view.specs:
        return ServiceCondition(FAILED, ConditionKind.FROZEN, f"the service's spec {service.spec} is missing")
    if service.stop is not None:
        if all(is_down(view, task) for task in view.each_task_of_service(service.id)):
            return ServiceCondition(STOPPED, ConditionKind.STOPPED, f"stopped by {service.stop.by}")
        return ServiceCondition(PROGRESSING, ConditionKind.STOPPED, f"being stopped by {service.stop.by}")
    if service.is_triggered:
        return None  # no deployment waits for its runs, or fails with them
    if (condition := _dependency_condition(view, service)) is not None:
        return _with_missing_member(view, service, scope, condition)
    comparison = comparison_of(service)
    if comparison is not None and comparison.failure:
        return ServiceCondition(FAILED, ConditionKind.READY, comparison.failure)
    rollout = view.rollouts.get(service.id)
    if rollout is not None and rollout.state in PAUSED:
        if not rollout.cause:  # paused manually: nothing has failed, and a user can resume it
            return ServiceCondition(PROGRESSING, ConditionKind.PAUSED, rollout.message)
        what = "rollback paused" if rollout.state is RolloutState.ROLLBACK_PAUSED else "update paused after a failure"
        return ServiceCondition(
            FAILED, ConditionKind.PAUSED, what, rollout.cause, view.tasks.get(rollout.failed[-1]) if rollout.failed else None
        )
    conditions = _job_conditions(view, service, scope) if service.iteration else _slot_conditions(view, service, scope)
    if unfinished_canary(view, service) is not None:  # the old tasks are not about to be replaced, so their failures matter
        conditions += [one for one in _slot_conditions(view, stable_version(service), scope) if one.health == DEGRADED]
    worst = next((condition for condition in conditions if condition.health == FAILED), None)
    worst = worst or next((condition for condition in conditions if condition.health == DEGRADED), None)
    if rollout is not None and rollout.state in ACTIVE and rollout.awaited:
        wait = f"the update is {describe_wait(rollout.awaited)}; {describe_override(view, service, len(rollout.awaited))}"
        return worst.resolve()._replace(wait=wait) if worst else ServiceCondition(PROGRESSING, ConditionKind.UNDERWAY, wait)
    if worst is None and rollout is not None and rollout.state in ACTIVE:
        if nodes := nodes_holding_update(view, service):
            return _unreachable(view, service, "the old tasks stay, because no entry node reaches the new ones", nodes)
        stop = next((condition for condition in conditions if condition.is_stop), None)
        return ServiceCondition(
            PROGRESSING, ConditionKind.UNDERWAY, f"{rollout.message}; {stop.what()}" if stop else rollout.message
        )
    worst = worst or next(iter(conditions), None)
    if worst is not None:
        return worst.resolve()
    if nodes := unreachable_nodes(view, service):
        return _unreachable(view, service, "no entry node reaches its tasks", nodes)
    if awaits_answers(view, service):
        return ServiceCondition(PROGRESSING, ConditionKind.READY, "waiting for the stack's `x-stackd.ready` requests to pass")
    if comparison is not None:
        return ServiceCondition(PROGRESSING, ConditionKind.READY, "checking that it answers after the revert")
    if cause := rejection_cause(view, service):
        return ServiceCondition(FAILED, ConditionKind.READY, "release failed", cause)
    return None


def _unreachable(view: View, service: Service, what: str, nodes: list[NodeId]) -> ServiceCondition:
    between = describe_paths(view, nodes)
    if stay_beyond_entries(view, service, nodes):
        return ServiceCondition(DEGRADED, ConditionKind.UNREACHABLE, what, f"the probes {between} don't arrive")
    return ServiceCondition(PROGRESSING, ConditionKind.UNDERWAY, f"waiting for the probes {between}")


def crash_loop_condition(view: View, service: Service) -> ServiceCondition | None:
    """Return the condition of a service that is only between two crashes. That is reported, but delays no deployment."""
    loop = find_crash_loop(view, service)
    if loop is None:
        return None
    if loop.crashed is not None:
        return _degraded_by(view, service, loop.crashed).resolve()
    what = f"{task_name(service, loop.running)} failed {loop.running.failures} times"
    return ServiceCondition(DEGRADED, ConditionKind.FAILING, what, task=loop.running)


def _with_missing_member(view: View, service: Service, scope: Scope, wait: ServiceCondition) -> ServiceCondition:
    """Keep a queued update, which may wait for as long as a host is down, from hiding that a member is missing."""
    own = _slot_conditions(view, service, scope) if wait.health == PROGRESSING and has_members(view, service) else ()
    return next((one.resolve()._replace(wait=wait.message) for one in own if one.health == DEGRADED), wait)


def _dependency_condition(view: View, service: Service) -> ServiceCondition | None:
    """Return the condition of a service that waits for a dependency, or None. If the dependency has failed, so has the
    service.
    """
    found = update_blockers(view, service)
    if not found:
        return (
            ServiceCondition(PROGRESSING, ConditionKind.TURN, "update is about to start") if service.next is not None else None
        )
    if (own := found[0]).service.id == service.id and not own.is_running_job:  # a snapshot, a restore or its group
        return ServiceCondition(FAILED if own.error else PROGRESSING, ConditionKind.TURN, own.why, own.error)
    roots = [one for one in found if not update_blockers(view, one.service)] or found
    for one in (one for one in roots if not one.is_running_job):
        condition = service_condition(view, one.service, set())  # a permanent failure is visible without scanning the slots
        if one.is_lost or (condition is not None and condition.health == FAILED):
            return ServiceCondition(
                FAILED,
                ConditionKind.TURN,
                one.why,
                condition.message if condition is not None else "the dependency was rolled back",
            )
    return ServiceCondition(PROGRESSING, ConditionKind.TURN, roots[0].why)


def _job_conditions(view: View, service: Service, scope: Scope) -> list[_LazyCondition]:
    """Return the reasons why a job has not completed, such as failed runs or unmet dependencies, followed by its overall
    progress.
    """
    runs = runs_of(view, service, scope)
    done, wanted = (len(runs.completed), wanted_completions(view, service)) if scope is None else (0, 0)
    conditions = [_not_restarted_condition(view, service, slot.latest) for slot in runs.given_up.values()]
    if (stop := service.current_stop) is not None and not is_complete(view, service):
        task = next((one.task for one in conditions), None)
        return [
            _LazyCondition(
                FAILED, lambda: f"{service.name} did not complete", ConditionKind.GIVEN_UP, task, lambda: stop.message
            )
        ]
    failures = [failed for slot in runs.active.values() if (failed := _last_failure(view, slot)) is not None]
    conditions += [_degraded_by(view, service, failed) for failed in failures]
    if why := startup_wait_reason(view, service):
        conditions.append(_LazyCondition(PROGRESSING, lambda: why))
    if done < wanted:
        conditions.append(_LazyCondition(PROGRESSING, lambda: f"{done} of {wanted} runs have completed"))
    return conditions


def _not_restarted_condition(view: View, service: Service, task: Task) -> _LazyCondition:
    status = view.status_of(task.id)
    name, why = task_name(service, task), status.error or status.message
    what = f"{name} {status.state.word} and is not restarted"
    if status.state not in SELF_TERMINATED:
        what = f"{name} is not restarted"  # the last state of a lost node's task may be "running"
        why = task.why_stopped or why
    if attempts := restart_policy_of(view, task).max_attempts if task.restarts else 0:
        why += f" (restart_policy.max_attempts is {attempts})"
    elif status.state not in SELF_TERMINATED:
        why += " (restart_policy.condition is none)"
    return _LazyCondition(FAILED, lambda: what, ConditionKind.GIVEN_UP, task, lambda: why)


def _degraded_by(view: View, service: Service, failed: Task) -> _LazyCondition:
    status = view.status_of(failed.id)
    name, why = task_name(service, failed), status.error or status.message
    times = f" {failed.failures + 1} times" if failed.failures else ""
    return _LazyCondition(DEGRADED, lambda: f"{name} {status.state.word}{times}", ConditionKind.FAILING, failed, lambda: why)


def _slot_conditions(view: View, service: Service, scope: Scope) -> list[_LazyCondition]:
    """Return all conditions that keep the service from converging, slot by slot."""
    slots = slots_of(view, service, scope)
    wanted = DesiredSpec(view, service)
    filled = [slot for slot in slots.values() if slot.live or _counts_as_done(view, service, wanted, slot)]
    conditions = [condition for slot in filled if (condition := _slot_condition(view, service, wanted, slot)) is not None]
    missing, surplus = _difference(view, service, wanted, {slot.key for slot in filled}) if scope is None else (0, 0)
    if scope is not None and service.settings.mode is ServiceMode.GLOBAL:
        surplus = sum(not _may_hold(view, wanted, slot.key[1]) for slot in filled)
    if missing and (why := startup_wait_reason(view, service)):
        conditions.append(_LazyCondition(PROGRESSING, lambda: why))
    elif missing:
        conditions.append(_LazyCondition(PROGRESSING, lambda: f"{_count_phrase(missing)} still to be created"))
    if surplus:
        conditions.append(_LazyCondition(PROGRESSING, lambda: f"{_count_phrase(surplus)} still to be removed"))
    if stopping := [task for slot in slots.values() for task in slot.tasks if _is_stopping(view, task)]:
        conditions.append(_LazyCondition(PROGRESSING, lambda: _still_stopping(view, stopping), is_stop=True))
    return conditions


def _still_stopping(view: View, tasks: list[Task]) -> str:
    """Describe the tasks that are still stopping. The grace period is shown because a task that ignores SIGTERM uses all of
    it.
    """
    if seconds := finish_time(view, tasks[0]) / SECOND:
        return f"{_count_phrase(len(tasks), 'old task')} still stopping (requests in progress get {seconds:g} s)"
    seconds = grace_period(view, tasks[0]) / SECOND
    return f"{_count_phrase(len(tasks), 'old task')} still stopping (stop_grace_period: {seconds:g} s)"


def _count_phrase(number: int, what: str = "task") -> str:
    return f"1 {what} is" if number == 1 else f"{number} {what}s are"


def _counts_as_done(view: View, service: Service, wanted: DesiredSpec, slot: Slot) -> bool:
    return is_finished(view, slot) and accepts_tasks(view, service, wanted.spec, slot.key)


def _difference(view: View, service: Service, wanted: DesiredSpec, filled: set[SlotKey]) -> tuple[int, int]:
    """Return the numbers of missing and surplus slots of a service."""
    if service.settings.mode is ServiceMode.REPLICATED:
        return max(0, service.settings.replicas - len(filled)), max(0, len(filled) - service.settings.replicas)
    due: set[SlotKey] = {(0, node.id) for node in view.nodes.values()}
    due = {key for key in due if accepts_tasks(view, service, wanted.spec, key)}
    return len(due - filled), sum(not _may_hold(view, wanted, node_id) for _, node_id in filled)


def _may_hold(view: View, wanted: DesiredSpec, node_id: NodeId) -> bool:
    """Return True if a global service's task may stay on the node."""
    return not node_eviction_reason(view, node_id) and (is_paused(view, node_id) or node_matches(view, wanted.spec, node_id))


def _is_stopping(view: View, task: Task) -> bool:
    if is_live(task):
        return False
    state = view.status_of(task.id).state
    return TaskState.ASSIGNED <= state <= TaskState.RUNNING and not is_lost(view, task)


def _slot_condition(view: View, service: Service, wanted: DesiredSpec, slot: Slot) -> _LazyCondition | None:
    """Return what keeps a replica slot that has a task from reaching its desired state, or None."""
    live = slot.live
    if not live:
        return _finished_condition(view, service, wanted, slot.latest)
    clean = [task for task in live if wanted.is_up_to_date(task)]
    running = [task for task in clean if view.status_of(task.id).state is TaskState.RUNNING]
    if running and view.status_of(running[0].id).failed_check:
        name, why = task_name(service, running[0]), "its health check fails, and it is left running"
        return _LazyCondition(DEGRADED, lambda: f"{name} is unhealthy", ConditionKind.FAILING, running[0], lambda: why)
    if running and len(live) == 1:
        return _unstable_condition(view, service, slot, running[0])
    if running:
        return _LazyCondition(
            PROGRESSING, lambda: f"{task_name(service, running[0])} is running, but the task it replaces has not stopped yet"
        )
    failed = _last_failure(view, slot)
    if failed is not None and wanted.is_up_to_date(failed) and not _has_recovered(view, slot, failed):
        return _degraded_by(view, service, failed)
    task = clean[0] if clean else live[0]
    is_blocked = view.status_of(task.id).reason or _writer_wait(view, task)
    health, kind = (DEGRADED, ConditionKind.WAITING) if is_blocked else (PROGRESSING, ConditionKind.UNDERWAY)
    return _LazyCondition(health, lambda: task_name(service, task), kind, task, lambda: explain_task(view, task))


def _unstable_condition(view: View, service: Service, slot: Slot, task: Task) -> _LazyCondition | None:
    """Return a "not converged yet" reason if a running task has not yet run for the service's `update_config.monitor` period,
    which grows after failures. Otherwise return None.
    """
    at = stable_at(view, service, slot, task)
    if view.has_passed(at) and is_confirmed(view, service, task):
        return None
    if failed := consecutive_failures(view, slot, task):
        return _degraded_by(view, service, failed[-1])
    watched = (at - ready_at(view, task)) / SECOND
    return _LazyCondition(PROGRESSING, lambda: f"{task_name(service, task)} is running and is monitored for {watched:g} s")


def _finished_condition(view: View, service: Service, wanted: DesiredSpec, task: Task) -> _LazyCondition | None:
    status = view.status_of(task.id)
    if not wanted.is_up_to_date(task):
        return _LazyCondition(PROGRESSING, lambda: f"{task_name(service, task)} is waiting to be replaced")
    if status.state is TaskState.COMPLETE:
        return None
    return _not_restarted_condition(view, service, task)


def _has_recovered(view: View, slot: Slot, failed: Task) -> bool:
    """Return True if a task newer than the failed one is running in the slot."""
    return any(is_running(view, task) for task in slot.tasks[slot.tasks.index(failed) + 1 :])


def _last_failure(view: View, slot: Slot) -> Task | None:
    """Return the slot's most recently ended task if it failed or was rejected, otherwise None."""
    over = [task for task in slot.tasks if is_terminal(view.status_of(task.id).state)]
    bad = over and view.status_of(over[-1].id).has_failed
    return over[-1] if bad else None


def explain_task(view: View, task: Task) -> str:
    """Return a one-line explanation of why a task is not running, or "running"."""
    status = view.status_of(task.id)
    if is_terminal(status.state):
        words = status.error or status.message or "no reason given"
        again = "" if may_restart(view, task) or not is_live(task) else ", and its restart policy allows no further attempt"
        return f"{status.state.word}: {words}{again}"
    if not is_live(task):
        return "asked to stop" + (", but its node is unreachable" if is_lost(view, task) else "")
    if status.state is TaskState.RUNNING:
        return "running, but its health check fails" if status.failed_check else "running"
    if status.state < TaskState.ASSIGNED:
        return status.error or "waiting for a node"
    if is_lost(view, task):
        return "the task's node is unreachable"
    if status.state is TaskState.READY and task.desired is TaskState.READY:
        return _explain_hold(view, task)
    return status.error or status.message or status.state.word


def _explain_hold(view: View, task: Task) -> str:
    gate = task.gate
    if task.is_suspended:
        return "prepared, waiting for the services in `stops_before` to be replaced"
    if (service := view.services.get(task.service_id)) is not None and service.holds_for_write_check(task.spec):
        return "prepared, waiting for its data to be checked for writes"
    if gate is None:
        return "prepared, waiting for its turn in the update"
    if gate.not_before > view.now:
        return "prepared, waiting for the restart delay"
    if not gate.after:
        return "prepared, about to start"
    return _writer_wait(view, task) or f"prepared, waiting for task {gate.after} to stop"


def _writer_wait(view: View, task: Task) -> str:
    """Return why a prepared task waits for a database whose node went down while it was being replaced, or ""."""
    old = view.tasks.get(task.gate.after) if task.gate is not None else None
    return describe_writer_wait(view, old) if old is not None else ""

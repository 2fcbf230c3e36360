"""Temporal invariants, which span a whole simulation run and can't be checked on a single cluster state or a single change to
it.

They are recomputed from the stored records, independently of the orchestrator's own logic.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from stackd.base.ids import ServiceId, SpecDigest, TaskId
from stackd.base.time import SECOND, Instant
from stackd.engine.slots.ordering.start_order import reachable
from stackd.engine.state.model import Revision, Service, Task
from stackd.engine.state.releases.stack_needs import all_dependent_stacks
from stackd.engine.state.services.member_groups import has_members
from stackd.engine.state.status import NodeStatus, Rollout, TaskStatus
from stackd.engine.state.store import Changes
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import Availability, NodeState, RevisionState
from stackd.engine.state.view import View
from stackd.spec.stack import RestartCondition, ServiceMode, UpdateOrder

EVICTION_SECONDS = 20
"""Time within which a simulated cluster must evict a task from a drained or down node. Eviction needs a leader and one pass of
the orchestrator.
"""

_Attempts = tuple[ServiceId, int, int, SpecDigest, int]
"""Key by which a restart policy counts attempts: one slot, with one spec, in one rollout."""

_ENDED_BY_ITSELF = (TaskState.FAILED, TaskState.REJECTED, TaskState.COMPLETE)


class TemporalInvariants:
    """Checks invariants that span several Raft log entries, such as eviction deadlines, and passes violations to `report`."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self._overdue: dict[TaskId, Instant] = {}
        self._failures: dict[_Attempts, set[TaskId]] = {}

    def observe(self, past: View, present: View, changes: Changes) -> None:
        for row in changes.puts:
            match row:
                case Task():
                    self._report_all(_task_violations(past, present, row))
                    if row.id not in past.tasks:
                        self._reset_empty_slot(past, present, row)
                        self._report_all(self._too_many_attempts(present, row))
                case TaskStatus() if row.state in _ENDED_BY_ITSELF and (task := past.tasks.get(row.id)):
                    self._count_failure(past, task)
                case Service() if (before := past.services.get(row.key)) is not None and before.spec != row.spec:
                    self._forget_failures(row)
                case Rollout():
                    self._report_all(_rollout_violations(past.rollouts.get(row.key), row))
                case Revision():
                    self._report_all(_revision_violations(past.revisions.get(row.key), present, row))
                case _:
                    pass
        self._report_all(self._late_evictions(present))

    def _report_all(self, findings: Iterator[str]) -> None:
        for finding in findings:
            self._report(finding)

    def _late_evictions(self, view: View) -> Iterator[str]:
        """Yield a violation for each task whose eviction from its node is overdue."""
        leaving = {task.id: task for node in view.nodes.values() if (tasks := _tasks_to_evict(view, node.id)) for task in tasks}
        self._overdue = {task_id: self._overdue.get(task_id, view.now) for task_id in leaving}
        for task_id, since in self._overdue.items():
            if view.now - since > EVICTION_SECONDS * SECOND:
                yield f"task {task_id} should have left node {leaving[task_id].node_id} before the eviction deadline"

    def _count_failure(self, past: View, task: Task) -> None:
        """Count a task's exit as a failed attempt, unless the task was asked to stop."""
        service = past.services.get(task.service_id)
        if service is not None and task.desired <= TaskState.COMPLETE:
            self._failures.setdefault(_attempts_of(service, task), set()).add(task.id)

    def _reset_empty_slot(self, past: View, view: View, task: Task) -> None:
        """Reset the count of failed attempts for a new task's replica slot if the slot had no tasks on record. That happens
        when its node was removed together with its task history.
        """
        service = view.services.get(task.service_id)
        if service is not None and not any(one.slot == task.slot for one in past.tasks_of_service(service.id)):
            self._failures.pop(_attempts_of(service, task), None)

    def _forget_failures(self, service: Service) -> None:
        """Reset the failure counts of a service whose spec has changed, even to an earlier spec."""
        self._failures = {attempts: failed for attempts, failed in self._failures.items() if attempts[0] != service.id}

    def _too_many_attempts(self, view: View, task: Task) -> Iterator[str]:
        """Yield a violation if a replicated service's slot is restarted more often in one rollout than its policy allows."""
        service, spec = view.services.get(task.service_id), view.specs.get(task.spec)
        if service is None or spec is None or service.settings.mode is not ServiceMode.REPLICATED:
            return
        policy = spec.spec.restart
        if policy.condition is not RestartCondition.NONE and (not policy.max_attempts or policy.window_ns):
            return
        allowed = 0 if policy.condition is RestartCondition.NONE else policy.max_attempts
        failed = len(self._failures.get(_attempts_of(service, task), ()))
        if failed > allowed:
            yield f"slot {task.slot} of {service.name} is tried again after {failed} failures, {allowed} restarts are allowed"


def _attempts_of(service: Service, task: Task) -> _Attempts:
    return service.id, service.spec_version, task.slot, task.spec, task.rollout


def _tasks_to_evict(view: View, node_id: str) -> list[Task]:
    """Return the tasks that must be evicted from a node, if the node is drained or down."""
    node, status = view.nodes.get(node_id), view.node_statuses.get(node_id)
    if node is None or status is None:
        return []
    if node.availability is not Availability.DRAIN and status.state is not NodeState.DOWN:
        return []
    return [
        task for task in view.tasks_of_node(node.id) if _may_be_moved(view, task) and not _is_held_by_fence(view, status, task)
    ]


def _is_held_by_fence(view: View, status: NodeStatus, task: Task) -> bool:
    """Return True if a task can't be replaced yet because it must never run twice and may still be running: its node is marked
    down for a local fault, but the node's agent is still connected.
    """
    row = view.specs.get(task.spec)
    return status.state is NodeState.DOWN and bool(status.trouble) and row is not None and row.spec.fence


def _may_be_moved(view: View, task: Task) -> bool:
    service = view.services.get(task.service_id)
    if service is None or service.frozen or service.settings.drain_start_first:
        return False
    if task.held_since and any(_runs_job(view, one) for one in (service, *view.dependents_of(service))):
        return False
    if task.held_since and has_members(view, service):
        return False
    if task.held_since and _has_dependent_on_node(view, service, task):
        return False
    attempts = (one for one in view.transitioning_tasks(service.id) if one.replaces == task.id)
    if service.settings.update.order is UpdateOrder.START_FIRST and any(
        one.order is UpdateOrder.START_FIRST for one in attempts
    ):
        return False  # it is being moved start-first
    return task.desired <= TaskState.COMPLETE and TaskState.ASSIGNED <= view.status_of(task.id).state <= TaskState.RUNNING


def _has_dependent_on_node(view: View, service: Service, task: Task) -> bool:
    """Return True if a service that depends on `service` has or had a task on the same node, and so may be moving first."""
    stacks = all_dependent_stacks(view, service.stack)
    dependents = [*reachable(service, view.dependents_of), *(one for one in view.services.values() if one.stack in stacks)]
    return any(other.node_id == task.node_id for one in dependents for other in view.tasks_of_service(one.id))


def _runs_job(view: View, service: Service) -> bool:
    states = (view.status_of(task.id).state for task in view.tasks_of_service(service.id))
    return service.is_deployed_job and any(TaskState.ASSIGNED <= state <= TaskState.RUNNING for state in states)


def _task_violations(past: View, present: View, task: Task) -> Iterator[str]:
    before = past.tasks.get(task.id)
    if before is None:
        return
    if before.desired is TaskState.READY and task.desired is TaskState.RUNNING and before.gate is not None:
        if before.gate.not_before > present.now:
            yield f"task {task.id} was started before its delay was over"
        if _predecessor_may_run(present, before):
            yield f"task {task.id} was started before its predecessor had stopped"


def _predecessor_may_run(view: View, task: Task) -> bool:
    """Return True if the earlier task that must stop before this task starts may still be running."""
    gate = task.gate
    predecessor = view.tasks.get(gate.after) if gate is not None and gate.after else None
    if gate is None or predecessor is None or _has_lost_its_mirror(view, predecessor):
        return False
    status = view.node_statuses.get(predecessor.node_id)
    is_there = status is not None and status.state is not NodeState.DOWN
    return is_there and TaskState.STARTING <= view.status_of(predecessor.id).state <= TaskState.RUNNING


def _has_lost_its_mirror(view: View, task: Task) -> bool:
    """Return True if a task without `fence` isn't awaited, because another node serves its mirror (semantics, `stop-first`).

    `mirror_hosts` checks that it confirms no further write.
    """
    spec = view.specs[task.spec].spec
    mirrors = filter(None, (view.mirror_of(mount.source) for mount in spec.container.mounts))
    return not spec.fence and any(not mirror.is_disputed and mirror.order.primary != task.node_id for mirror in mirrors)


def _rollout_violations(before: Rollout | None, after: Rollout) -> Iterator[str]:
    if before is None or before.generation != after.generation:
        return
    if not set(before.failed) <= set(after.failed):
        yield f"the update of service {after.service_id} has lost recorded failures"
    if before.completed_at and before.state is not after.state:
        yield f"the update of service {after.service_id} went from {before.state} to {after.state}"


def _revision_violations(before: Revision | None, view: View, after: Revision) -> Iterator[str]:
    """Yield a violation if a deployment has just been marked as converged while one of its services lacks running replicas."""
    if after.state is not RevisionState.CONVERGED or (before is not None and before.state is after.state):
        return
    for service_id in after.services:
        service = view.services.get(service_id)
        if service is None or service.removing or service.revision != after.id:
            continue
        if service.settings.mode is ServiceMode.REPLICATED and service.stack in (after.changed or after.stacks):
            running = sum(_is_stably_running(view, service, task) for task in view.tasks_of_service(service_id))
            if running < service.settings.replicas and not _may_be_finished(view, service):
                yield f"revision {after.label} has converged with {running} of {service.settings.replicas} of {service.name}"


def _is_stably_running(view: View, service: Service, task: Task) -> bool:
    """Return True if the task has been running for at least the update's monitor period."""
    status = view.status_of(task.id)
    is_stable = view.now - status.running_at >= service.settings.update.monitor_ns
    return task.desired is TaskState.RUNNING and status.state is TaskState.RUNNING and is_stable


def _may_be_finished(view: View, service: Service) -> bool:
    """Return True if the service has exited tasks that may count as done, because its restart policy won't replace them."""
    spec = view.specs.get(service.spec)
    ended = any(is_terminal(view.status_of(task.id).state) for task in view.tasks_of_service(service.id))
    if not ended or spec is None:
        return False
    policy = spec.spec.restart
    return policy.condition is not RestartCondition.ANY or policy.max_attempts > 0

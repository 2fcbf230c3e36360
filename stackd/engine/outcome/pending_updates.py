"""Decides which updates go on by themselves after a release has failed, and which only wait (design/releases). No I/O.

Waiting commands, commit statuses and alerts all follow this decision. It changes nothing that services do.
"""

from __future__ import annotations

from typing import NamedTuple

from stackd.base.ids import ServiceId
from stackd.engine.outcome.absent_data import awaits_data_nodes
from stackd.engine.outcome.causes import awaited_services
from stackd.engine.outcome.service_outcomes import outcome_of
from stackd.engine.outcome.silent_nodes import nodes_awaited_until
from stackd.engine.slots.canary_state import unfinished_canary
from stackd.engine.slots.ordering.group_turns import find_group_wait
from stackd.engine.slots.ordering.update_order import update_blockers
from stackd.engine.slots.readiness import was_stable
from stackd.engine.slots.releases.port_waits import find_port_wait
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.slots.slots import is_live, is_lost, slots_of
from stackd.engine.slots.started_tasks import has_run
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.outcomes import CauseKind, OutcomeState
from stackd.engine.state.releases.history import last_served_stack
from stackd.engine.state.services.member_groups import peers_of
from stackd.engine.state.services.task_waits import has_excused_wait
from stackd.engine.state.task_state import TaskState, has_process, is_terminal
from stackd.engine.state.values.canary import CanaryPhase
from stackd.engine.state.view import View


class PendingUpdate(NamedTuple):
    """A change that may still alter what a service runs. `obstacle` says what holds it up, and is "" if it proceeds."""

    obstacle: str = ""


class PendingUpdates:
    """Answers for the services of an unchanging state, and follows each dependency only once."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._obstacles: dict[ServiceId, str] = {}

    def of(self, service: Service) -> PendingUpdate | None:
        """Return a service's unfinished change, or None if it keeps its version until the next deployment."""
        view = self._view
        if service.removing:
            return PendingUpdate("is being removed")
        if service.is_triggered or service.frozen:
            return None
        outcome = outcome_of(view, service)
        is_updating = service.next is not None or active_rollout(view, service) is not None
        if outcome.has_converged and not is_updating:
            return None
        if outcome.state is OutcomeState.FAILED:
            if _goes_on_despite_failure(view, service) or _is_superseded_version_stopping(view, service):
                return PendingUpdate()
            has_work_left = is_updating or not _has_started_everywhere(view, service)
            if not has_work_left or not _may_recover(view, service, set()):
                return None
        obstacle = self._obstacle(service)
        if obstacle or is_updating or not _has_started_everywhere(view, service) or _may_be_reverted(view, service):
            return PendingUpdate(obstacle)
        return None  # it runs its version, and may well crash until its deadline for lack of the failed service

    def _obstacle(self, service: Service) -> str:
        """Say what keeps a service's change from getting its result, or return ""."""
        if service.id not in self._obstacles:
            self._obstacles[service.id] = "waits for its turn"  # the answer within a cycle of waits
            self._obstacles[service.id] = _own_obstacle(self._view, service) or self._obstacle_in_others(service)
        return self._obstacles[service.id]

    def _obstacle_in_others(self, service: Service) -> str:
        view = self._view
        running_jobs = {blocker.service.name for blocker in update_blockers(view, service) if blocker.is_running_job}
        for name, other in sorted(awaited_services(view, service).items()):
            if other is None:
                return f"waits for {name}"
            if other.id == service.id or other.removing or name in running_jobs:
                continue
            if self._obstacle(other):
                return f"waits for {name}"
        if find_group_wait(view, service) is not None:
            ahead = (peer for peer in peers_of(view, service) if peer.next is not None or active_rollout(view, peer))
            if all(map(self._obstacle, ahead)):
                return "waits for a member of its group"
        if outcome_of(view, service).state is OutcomeState.FAILED:
            return "is tried again"
        return ""


def _own_obstacle(view: View, service: Service) -> str:
    """Name the person, member or node that a service itself waits for, or return ""."""
    outcome = outcome_of(view, service)
    if service.stop is not None:
        return "is stopped"
    if outcome.state is OutcomeState.CONVERGED:
        return ""
    if outcome.state is OutcomeState.PAUSED:
        return "is paused"
    if (canary := unfinished_canary(view, service)) is not None and canary.phase is CanaryPhase.WAITING:
        return "waits for a decision about its canary"
    if (rollout := active_rollout(view, service)) is not None and rollout.awaited:
        return "waits for a missing member"
    if has_excused_wait(view, service) or awaits_data_nodes(view, service):
        return "waits for a node or its data"
    if outcome.cause is not None and outcome.cause.kind in (CauseKind.NO_NODE, CauseKind.UNREACHABLE):
        return "waits for a node"
    if rollout is None and nodes_awaited_until(view, service) > view.now:
        return "waits for a node"
    if find_port_wait(view, service):
        return "waits until it listens on its new port"
    return ""


def _goes_on_despite_failure(view: View, service: Service) -> bool:
    """Return True if a failed update still replaces tasks, as it does beside a replica without a node."""
    rollout = active_rollout(view, service)
    if rollout is None or rollout.awaited or outcome_of(view, service).deadline.is_missed:
        return False
    if any(delay_end > view.now for delay_end in rollout.not_before):
        return True
    return any(_is_in_transition(view, service, task) for task in view.each_task_of_service(service.id))


def _is_superseded_version_stopping(view: View, service: Service) -> bool:
    """Return True if the last tasks of an earlier version are still stopping, as after a commit in the middle of an update.

    A result that came first would leave out a version that runs. The tasks' drain time and grace period limit the wait.
    """
    outdated = [task for task in view.tasks_of_service(service.id) if task.spec != service.spec]
    staying = {task.spec for task in outdated if is_live(task)}
    return any(_is_in_transition(view, service, task) for task in outdated if task.spec not in staying)


def _is_in_transition(view: View, service: Service, task: Task) -> bool:
    """Return True if a task is stopping, or is a first attempt at the new version that has a node and isn't stable yet."""
    status = view.status_of(task.id)
    if status.state < TaskState.ASSIGNED or is_terminal(status.state) or is_lost(view, task):
        return False
    if not is_live(task):
        return has_process(status.state)
    if task.spec != service.spec or task.failures:
        return False
    is_held_back = status.state is TaskState.READY and task.desired is TaskState.READY
    return not (is_held_back or was_stable(view, service, task))


def _may_recover(view: View, service: Service, seen: set[ServiceId]) -> bool:
    """Return False if only another deployment or a retry can end a service's failure."""
    cause = outcome_of(view, service).cause
    if cause is None or service.id in seen:
        return True
    seen.add(service.id)
    if cause.kind is CauseKind.DEPENDENCY:
        if any(blocker.is_lost for blocker in update_blockers(view, service)):
            return False
        return all(_may_recover(view, other, seen) for other in awaited_services(view, service).values() if other is not None)
    if cause.kind is CauseKind.UPDATE_FAILED:
        rollout = view.rollouts.get(service.id)
        has_old_task = any(is_live(task) and task.spec != service.spec for task in view.each_task_of_service(service.id))
        return rollout is not None and rollout.may_recover and not has_old_task
    return cause.kind not in (CauseKind.FROZEN, CauseKind.NOT_RESTARTED)


def _has_started_everywhere(view: View, service: Service) -> bool:
    """Return True if each replica has started the program of the service's version, whatever became of it."""

    def has_started(task: Task) -> bool:
        status = view.status_of(task.id)
        if task.spec != service.spec or task.iteration != service.iteration:
            return False
        return has_run(status) or status.state is TaskState.FAILED

    # One replica that has never started is the usual answer, and spares sorting thousands of pending tasks into slots.
    pending = next((task for task in view.each_task_of_service(service.id) if is_live(task) and not has_started(task)), None)
    if pending is not None and not any(map(has_started, view.tasks_in_slots(service.id, {slot_key(pending)}))):
        return False
    slots = [slot for slot in slots_of(view, service).values() if slot.live or has_started(slot.latest)]
    return bool(slots) and all(any(map(has_started, slot.tasks)) for slot in slots)


def _may_be_reverted(view: View, service: Service) -> bool:
    """Return True if a further failure could bring back the stack's previous release, or a revert is in progress."""
    history = view.stored_releases(service.stack)
    if not history:
        return False
    if history[-1].revert is not None:
        return True
    revision = view.revisions.get(history[-1].revision)
    return revision is not None and revision.may_revert and last_served_stack(view, history) is not None

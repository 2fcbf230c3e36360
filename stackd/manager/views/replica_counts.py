"""Desired and actual task counts of a service."""

from __future__ import annotations

from typing import assert_never

from stackd.engine.slots.jobs.runs import runs_of, wanted_completions
from stackd.engine.slots.readiness import was_stable
from stackd.engine.slots.slots import is_finished, is_live, slots_of
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.model import Service
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceMode


def desired_task_count(view: View, service: Service) -> int:
    """Return the desired number of tasks: the replicas, a global service's node count, or a job's required completions."""
    if service.removing or (service.stop is not None and not service.iteration):
        return 0
    match service.settings.mode:
        case ServiceMode.REPLICATED:
            return service.settings.replicas
        case ServiceMode.GLOBAL:
            return len({task.node_id for task in view.tasks_of_service(service.id) if is_live(task)})
        case ServiceMode.REPLICATED_JOB | ServiceMode.GLOBAL_JOB:
            return wanted_completions(view, service)
        case other:
            assert_never(other)


def describe_task_counts(view: View, service: Service) -> str:
    """Describe the actual and desired task counts, such as "2 of 3 tasks running"."""
    wanted = desired_task_count(view, service)
    if service.iteration:
        done = len(runs_of(view, service).completed)
        return f"{done} of {wanted} run{'s have' if wanted != 1 else ' has'} completed"
    if not wanted and not view.stranded_tasks(service.id):
        return "scaled to 0 tasks"
    crashing = _crashing_in_paused_update(view, service)
    running = min(view.ledger.running.count(service.id) - crashing, wanted)
    done = _completed_replicas(view, service) if running < wanted else 0
    others = {"completed": done, "unknown": len(view.stranded_tasks(service.id)), "crashing on the new version": crashing}
    rest = "".join(f", {number} {word}" for word, number in others.items() if number)
    return f"{running} of {wanted} task{'s' if wanted != 1 else ''} running{rest}"


def _crashing_in_paused_update(view: View, service: Service) -> int:
    """Count the tasks of a paused update that are only between two crashes, beside others that have the previous version."""
    rollout = view.rollouts.get(service.id)
    if rollout is None or rollout.state is not RolloutState.PAUSED:
        return 0
    tasks = filter(is_live, view.tasks_of_service(service.id))
    running = [task for task in tasks if view.status_of(task.id).state is TaskState.RUNNING]
    new = [task for task in running if task.spec == service.spec]
    if len(new) == len(running):
        return 0
    return sum(1 for task in new if task.failures and not was_stable(view, service, task))


def _completed_replicas(view: View, service: Service) -> int:
    """Count the replicas whose program has exited successfully, and isn't restarted."""
    with_ended_task = {slot_key(task) for task in view.tasks_of_service(service.id) if not is_live(task)}
    slots = slots_of(view, service, with_ended_task).values()
    return sum(is_finished(view, slot) and view.status_of(slot.latest.id).state is TaskState.COMPLETE for slot in slots)

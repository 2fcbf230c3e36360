"""The orchestrator of jobs that run on a schedule or by hand (triggered jobs): it creates tasks only during a run, enforces the
timeout, and records the result (semantics 7.1).

A run ends when it has nothing left to start and all its tasks have stopped. Runs are started in `admit.commands.services.runs`.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from stackd.base.formatting import format_short_duration
from stackd.base.time import SECOND, Duration, after
from stackd.engine.orchestrate import jobs
from stackd.engine.slots.fence import fence_end
from stackd.engine.slots.jobs.attempts import running_attempts
from stackd.engine.slots.jobs.runs import runs_of, wanted_completions
from stackd.engine.slots.ordering.start_order import has_started, waits_for_dependencies
from stackd.engine.slots.ordering.update_order import is_update_blocked
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import accepts_tasks, has_completed, is_down, is_live
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.runs import Run, RunResult, Runs
from stackd.engine.state.task_state import TaskState, has_process, is_terminal
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceMode

PLACEMENT_TIMEOUT = Duration(30 * SECOND)
"""Time after which a one-off command fails if no node can take it. A user is waiting for it."""

FAILED_RUNS_KEPT = 10
FAILED_TASKS_KEPT = 5
"""Limits on what a job remembers of its failures, all of which is written again with each run."""


def current_run(service: Service) -> Run | None:
    return service.runs.current if service.runs is not None else None


def is_mid_run(view: View, service: Service) -> bool:
    """Return True if a scheduled or manually started run of a job is running, or has a result for some slot. A new version of
    the job must then wait until the run ends. A run that only waits for a node, an image or a retry gives way to it.
    """
    if (run := current_run(service)) is None or not has_started(view, service):
        return False
    slots = runs_of(view, service, set())
    if run.result or slots.number_completed or slots.given_up or any(running_attempts(view, service)):
        return True
    lost = (task for task in tasks_of_run(view, service, run.iteration) if has_process(view.status_of(task.id).state))
    return not all(may_restart(view, task) for task in lost)


def with_current_version(draft: Draft, service: Service) -> Service:
    """Begin a job's run again if the job has changed before the run got under way, and return the job."""
    run = current_run(service)
    if run is None or service.updated_at < run.started_at or is_mid_run(draft, service):
        return service
    if all(task.spec == service.spec for task in tasks_of_run(draft, service, run.iteration)):
        return service
    draft.event("job.started", service.name, "the waiting run was replaced, because the job has changed", stack=service.stack)
    service = replace(service, iteration=service.iteration + 1)
    return put_runs(draft, service, current=replace(run, iteration=service.iteration, started_at=draft.now), skipped=0)


def tasks_of_run(view: View, service: Service, iteration: int) -> list[Task]:
    """Return the tasks of one iteration of a job, oldest first."""
    tasks = (task for task in view.each_task_of_service(service.id) if task.iteration == iteration)
    return sorted(tasks, key=lambda task: (task.version, task.slot, task.id))


def put_runs(draft: Draft, service: Service, **fields: Any) -> Service:
    """Change fields of the record of a job's runs (`Runs`), and return the updated job."""
    changed = replace(service, runs=replace(service.runs or Runs(), **fields))
    draft.put(changed)
    return changed


def with_current_schedule(draft: Draft, service: Service) -> Service:
    """Update the record of a job's runs (`Runs`) to match its schedule settings, and return the job.

    A new schedule counts from now, so that a deployment starts no run. If an ordinary job becomes a scheduled or manual one
    while its tasks are running, they count as its first run.
    """
    if not service.is_triggered:
        draft.put(service := replace(service, runs=None))
        return service
    if service.runs is None:
        is_running = bool(draft.ledger.underway.count(service.id))
        current = Run(iteration=service.iteration, started_at=draft.now) if is_running else None
        service = put_runs(draft, service, current=current)
    runs, wanted = service.runs or Runs(), service.submitted.settings.run
    schedule, time_zone = (wanted.schedule, wanted.time_zone) if wanted is not None else ("", "")
    if (runs.schedule, runs.time_zone) == (schedule, time_zone):
        return service
    return put_runs(draft, service, schedule=schedule, time_zone=time_zone, served_until=draft.now)


def reconcile(slots: SlotSet) -> None:
    """Advance the current run of a scheduled or manually started job, if it has one."""
    run = current_run(slots.service)
    if run is None:
        return
    if run.result is None:
        run = _within_deadlines(slots, run)
    if run.result is None and _may_have_tasks(slots):
        run = _orchestrate(slots, run)
    if run.result is not None:
        _wind_down(slots, run)


def _within_deadlines(slots: SlotSet, run: Run) -> Run:
    """Check the deadlines of a job's run. If one has passed, return the run with its result set; otherwise set a timer for the
    deadline.
    """
    draft, service = slots.draft, slots.service
    assert service.settings.run is not None
    if timeout := service.settings.run.timeout_ns:
        deadline = after(run.started_at, timeout)
        draft.wake(deadline, service.id)
        if deadline <= draft.now:
            return replace(run, result=RunResult.TIMED_OUT, message=f"timed out after {_duration(timeout)}")
    if service.one_off is not None:
        deadline = after(run.started_at, PLACEMENT_TIMEOUT)
        draft.wake(deadline, service.id)
        for task in draft.tasks_of_service(service.id) if deadline <= draft.now else ():
            if (status := draft.status_of(task.id)).state < TaskState.ASSIGNED:
                return replace(run, result=RunResult.FAILED, message=status.error or "no node can run the command")
    return run


def _may_have_tasks(slots: SlotSet) -> bool:
    """Return False while a job's run must not create tasks because it waits for the job's dependencies."""
    draft, service = slots.draft, slots.service
    if has_started(draft, service):
        return True
    if waits_for_dependencies(draft, service) or is_update_blocked(draft, service):
        return False
    slots.widen()
    return True


def _orchestrate(slots: SlotSet, run: Run) -> Run:
    """Create the missing tasks of a job's run. Return the run with its result if no task is left to wait for."""
    draft, service = slots.draft, slots.service
    if service.one_off is not None and service.one_off.awaits_client and not draft.has_tasks(service.id):
        slots.create_task(slots.open(jobs.FIRST_SLOT).key, "created, waiting for the client to attach", held=True)
    is_global = service.settings.mode is ServiceMode.GLOBAL_JOB
    (jobs.reconcile_global if is_global else jobs.reconcile_replicated)(slots)
    if service.id in draft.more or runs_of(draft, service, slots.scope).number_active:
        return run
    outcomes = runs_of(draft, service)
    if is_global:  # includes the nodes that have yet to register with a new leader
        keys = [(0, node.id) for node in draft.nodes.values()]
        if any(accepts_tasks(draft, service, slots.wanted.spec, key) and not outcomes.has_run(key) for key in keys):
            return run
    for slot in outcomes.given_up.values():
        return replace(run, result=RunResult.FAILED, message=_failure_reason(draft, slot.latest))
    if is_global and not outcomes.completed:
        return replace(run, result=RunResult.FAILED, message="no node is eligible for the job")
    return replace(run, result=RunResult.COMPLETED)


def _failure_reason(view: View, task: Task) -> str:
    status = view.status_of(task.id)
    has_failed = status.state in (TaskState.FAILED, TaskState.REJECTED)
    return (status.error or status.message) if has_failed else task.why_stopped


def _wind_down(slots: SlotSet, run: Run) -> None:
    """Stop the remaining tasks of a job's run whose result is already known, and mark the run as finished once they have
    stopped.
    """
    draft, service = slots.draft, slots.service
    slots.widen()
    unfinished = [task for task in tasks_of_run(draft, service, run.iteration) if not has_completed(draft, task)]
    for task in draft.budgeted(service.id, filter(is_live, unfinished)):
        slots.stop(task, f"the run has ended: {run.message or run.result}")
    unfinished = [draft.tasks.get(task.id) or task for task in unfinished]
    stopping = [task for task in unfinished if is_live(task) or not is_down(draft, task)]
    for task in stopping:
        draft.wake(fence_end(draft, task), service.id)
    if stopping:
        put_runs(draft, service, current=run)
    else:
        _finish(draft, service, run, unfinished)


def _finish(draft: Draft, service: Service, run: Run, unfinished: list[Task]) -> None:
    run = replace(run, finished_at=draft.now)
    if run.result is not RunResult.FAILED and len(runs_of(draft, service).completed) >= (
        wanted_completions(draft, service) or 1
    ):
        run = replace(run, result=RunResult.COMPLETED, message="")  # the tasks were faster than the request to stop them
    ended = [status for task in unfinished if is_terminal((status := draft.status_of(task.id)).state)]
    if run.result is RunResult.COMPLETED:
        run = replace(run, exit_code=0)
    elif ended:
        status = next((one for one in reversed(ended) if one.exit_code), ended[-1])
        run = replace(run, exit_code=status.exit_code, last_lines=status.last_lines)
    failed = (service.runs or Runs()).failed
    if run.has_failed:
        started = [task.id for task in unfinished if task.node_id]
        run = replace(run, failed_tasks=tuple(started[-FAILED_TASKS_KEPT:]))
        failed = (*failed, run)[-FAILED_RUNS_KEPT:]
    put_runs(draft, service, current=None, last=run, skipped=0, failed=failed)
    message = run.message or f"completed in {_duration(run.finished_at - run.started_at)}"
    draft.event("job.failed" if run.has_failed else f"job.{run.result}", service.name, message, stack=service.stack)


def _duration(nanoseconds: int) -> str:
    return format_short_duration(nanoseconds / SECOND)

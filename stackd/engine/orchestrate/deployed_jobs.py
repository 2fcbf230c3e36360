"""The ways in which the run of a deployed job, such as a migration, ends early (design/sources).

A run that was stopped or has timed out has its tasks stopped. One that holds up a change only finishes its running attempts.
Neither gets another task.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.formatting import format_short_duration
from stackd.base.time import SECOND, after
from stackd.engine.orchestrate import jobs
from stackd.engine.orchestrate.lifecycle import advance_slot
from stackd.engine.slots.jobs.attempts import is_finishing, may_be_running, next_review, running_attempts
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import has_completed
from stackd.engine.state.dirty import DEADLINE, Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.model.runs import RunResult, StoppedRun
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import ServiceMode


def stop_job(draft: Draft, dirty: Dirty, job: Service, result: RunResult, message: str) -> Service:
    """End a deployed job's current iteration without retries, and return the job."""
    stopped = replace(job, stopped_run=StoppedRun(iteration=job.iteration, result=result, message=message))
    draft.put(stopped)
    draft.event("job.stopping", job.name, message, stack=job.stack)
    dirty.mark([job.id])
    return stopped


def enforce_timeout(draft: Draft, dirty: Dirty, job: Service) -> Service:
    """Stop a deployed job if an attempt has run for longer than its timeout, or set a timer. Return the job."""
    timeout, scope = job.settings.job_timeout_ns, dirty.services[job.id]
    if not timeout or job.current_stop is not None or job.is_shutting_down:
        return job
    for task in draft.tasks_of_service(job.id) if scope is None or DEADLINE in scope else draft.tasks_in_slots(job.id, scope):
        status = draft.status_of(task.id)
        is_current = task.iteration == job.iteration and task.desired is TaskState.COMPLETE
        if is_current and status.state in (TaskState.STARTING, TaskState.RUNNING):
            deadline = after(status.running_at or status.at, timeout)
            if deadline <= draft.now:
                message = f"timed out after {format_short_duration(timeout / SECOND)}"
                return stop_job(draft, dirty, job, RunResult.TIMED_OUT, message)
            draft.wake(deadline, job.id)
    return job


def is_winding_down(service: Service) -> bool:
    return service.current_stop is not None or is_finishing(service)


def wind_down(slots: SlotSet) -> None:
    """Reconcile a job that must not start another attempt. Forced drains and scaling down still stop its tasks."""
    draft, job = slots.draft, slots.service
    for slot in draft.budgeted(job.id, slots):
        if (stop := job.current_stop) is not None:
            for task in [task for task in slot.live if not has_completed(draft, task)]:
                slots.stop(task, stop.message)
        elif any(may_be_running(draft, task) for task in slot.live):
            advance_slot(slots, slot)
    if job.settings.mode is ServiceMode.REPLICATED_JOB:
        jobs.reconcile_replicated(slots, may_start=False)
    if job.removing:
        draft.wake(next_review(draft, running_attempts(draft, job)), job.id)

"""Views of the runs of jobs, and the problems that `stackd status` lists for them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from stackd.api.views import ProblemView, RunsView, RunView, rfc3339
from stackd.base.errors import StackdError
from stackd.base.time import MINUTE, Instant, after
from stackd.engine.orchestrate.triggered_jobs import tasks_of_run
from stackd.engine.slots.health import DEGRADED, FAILED, service_health
from stackd.engine.slots.jobs.attempts import is_finishing, running_attempts
from stackd.engine.slots.ordering.start_order import dependencies_of, startup_wait_reason
from stackd.engine.slots.ordering.update_order import update_blockers
from stackd.engine.slots.slots import is_live, is_unplaceable
from stackd.engine.state.model import Service
from stackd.engine.state.model.runs import Run, Runs
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.manager.views.hints import scale_command
from stackd.manager.views.services.placement import advice_on_placement
from stackd.spec.stack import ServiceMode
from stackd.spec.syntax.cron import load_time_zone, next_after, next_times, parse_schedule

SKIPS_TOLERATED = 1
"""Number of scheduled runs that may be skipped, because an earlier run is still in progress, before a problem is reported."""

RETRIES_TOLERATED = 2
"""Number of failed tasks after which a run that is still being retried needs attention."""

WAIT_TOLERATED = 15 * MINUTE
"""Time for which a run may wait for dependencies that have not failed."""

LAG_TOLERATED = 5 * MINUTE
"""Time by which a schedule may lag the wall clock, as it does after the clock has jumped ahead."""


def next_scheduled_time(service: Service) -> Instant | None:
    """Return a job's next scheduled time that has not been handled yet, or None if it has no active schedule. Raises
    StackdError if this host doesn't know the time zone.
    """
    runs = service.runs
    if runs is None or not runs.schedule or runs.paused_at or service.removing or service.frozen or service.stop:
        return None
    return next_after(parse_schedule(runs.schedule), load_time_zone(runs.time_zone), runs.served_until)


def planned_times(service: Service, now: Instant) -> tuple[str, ...]:
    """Return the next few run times of a job, according to its most recently submitted schedule."""
    run = service.submitted.settings.run
    with suppress(StackdError):
        return next_times(run.schedule, run.time_zone, now) if run is not None and run.schedule else ()
    return ()


def runs_view(view: View, service: Service) -> RunsView | None:
    """Return the API representation of a triggered job's runs, or None for any other service."""
    runs, next_at = service.runs, None
    if runs is None:
        return None
    with suppress(StackdError):
        next_at = next_scheduled_time(service)
    return RunsView(
        schedule=runs.schedule,
        time_zone=runs.time_zone,
        paused=bool(runs.paused_at),
        current=_run_view(runs.current, runs.current.message or wait_reason(view, service)) if runs.current else None,
        last=_run_view(runs.last, runs.last.message) if runs.last else None,
        next_at=rfc3339(next_at or Instant(0)),
        skipped=runs.skipped,
        one_off_of=service.one_off.service if service.one_off is not None else "",
        failed=tuple(_run_view(run, run.message) for run in reversed(runs.failed)),
    )


def _run_view(run: Run, message: str) -> RunView:
    return RunView(
        state="running" if run.result is None else run.result.value if run.finished_at else "stopping",
        started_at=rfc3339(run.started_at),
        finished_at=rfc3339(run.finished_at),
        scheduled_for=rfc3339(run.due),
        exit_code=run.exit_code,
        message=message,
        number=run.iteration,
        failed_tasks=run.failed_tasks,
        last_lines=run.last_lines,
    )


def wait_reason(view: View, service: Service) -> str:
    """Describe what keeps the tasks of a job's current iteration from starting, or return ""."""
    if why := _dependency_wait_reason(view, service):
        return why
    statuses = (view.status_of(task.id) for task in tasks_of_run(view, service, service.iteration) if is_live(task))
    return next((status.error for status in statuses if status.state < TaskState.RUNNING and status.error), "")


def _dependency_wait_reason(view: View, service: Service) -> str:
    return startup_wait_reason(view, service) or next((one.why for one in update_blockers(view, service)), "")


def run_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    """Yield the problems of all jobs. The result of a one-off command is left to the user who ran it."""
    for service in view.services.values():
        if not service.iteration:
            continue
        if service.is_deployed_job:
            yield from _held_up_change(view, service, now)
        elif service.one_off is None:
            yield from problems_of_job(view, service, now)


def _held_up_change(view: View, job: Service, now: Instant) -> Iterator[ProblemView]:
    """Yield a problem if a deployed job's running attempt is past the job's progress deadline, and a change waits for it."""
    allowed, name = job.settings.update.progress_deadline_ns, job.name
    if not allowed or not view.ledger.underway.count(job.id):
        return
    started = min((task.created_at for task in running_attempts(view, job)), default=now)
    if now < after(started, allowed):
        return
    others = (row for row in view.services_of_stack(job.stack) if not row.removing and not row.is_triggered)
    waiting = [row for row in others if any(one.service.id == job.id for one in update_blockers(view, row))]
    waiting += [job] if is_finishing(job) else []
    if waiting:
        yield ProblemView(
            level="act",
            kind="run-overdue",
            subject=name,
            stack=job.stack,
            since=rfc3339(after(started, allowed)),
            what=f"{name} is still running after its progress deadline",
            why=f"the change of {', '.join(sorted({row.name for row in waiting}))} is waiting for it",
            next=f"run `stackd logs --follow {name}` to watch it",
            other_steps=(f"run `stackd run --stop {name}` to stop it",),
        )


def problems_of_job(view: View, service: Service, now: Instant) -> Iterator[ProblemView]:
    """Yield the problems of a triggered job: a failed last run, a current run that is stuck or too long, and a schedule that
    is paused, is late or can't be evaluated.
    """
    runs, name = service.runs, service.name
    if runs is None or service.removing:
        return
    problem = partial(ProblemView, level="act", subject=name, stack=service.stack, remind_daily=True)
    if runs.last is not None and runs.last.has_failed:
        yield problem(
            kind="run-failed",
            since=rfc3339(runs.last.finished_at),
            what=f"the last run of {name} failed",
            why=runs.last.message,
            evidence=runs.last.last_lines,
            next=f"run `stackd logs {name}` to see the log",
            other_steps=() if service.one_off else (f"run `stackd run {name}` to retry",),
        )
    if runs.current is not None:
        yield from _current_run_problems(view, service, runs, problem)
        if why := _blocking_reason(view, service, now - runs.current.started_at):
            then = f"fix the dependency, or stop the run with `stackd run --stop {name}`"
            since = rfc3339(runs.current.started_at)
            yield problem(kind="run-blocked", since=since, what=f"the run of {name} can't start", why=why, next=then)
    yield from _schedule_problems(view, service, runs, now, problem)


def _blocking_reason(view: View, service: Service, waited_ns: int) -> str:
    """Describe the dependency that a job's run waits for if one of them is failing or the wait is long, or return ""."""
    if not (why := _dependency_wait_reason(view, service)):
        return ""
    awaited = (*dependencies_of(view, service), *(one.service for one in update_blockers(view, service)))
    is_failing = any(service_health(view, one).health in (DEGRADED, FAILED) for one in awaited)
    return why if is_failing or waited_ns > WAIT_TOLERATED else ""


def _schedule_problems(
    view: View, service: Service, runs: Runs, now: Instant, problem: partial[ProblemView]
) -> Iterator[ProblemView]:
    name, settings = service.name, service.submitted.settings
    paused = partial(problem, level="know", kind="schedule-paused", what=f"the schedule of {name} is paused", expected=True)
    if runs.paused_at:
        then = f"run `stackd service resume {name}` to resume it"
        yield paused(since=rfc3339(runs.paused_at), why=f"paused by {runs.paused_by}", next=then)
    elif runs.schedule and settings.mode is ServiceMode.REPLICATED_JOB and not settings.replicas:
        yield paused(why="the job has 0 replicas", next=f"run `{scale_command(view, service, 1)}` to resume it")
    try:
        due = next_scheduled_time(service)
    except StackdError as error:
        what, then = f"the schedule of {name} can't be evaluated", "install tzdata on the managers, or change time_zone"
        yield problem(kind="schedule", code=error.code, what=what, why=error.message, next=then)
        return
    if due is not None and now - due > LAG_TOLERATED:
        yield problem(
            level="know",
            kind="schedule-late",
            since=rfc3339(due),
            what=f"the scheduled run of {name} is late",
            why="the leader's clock has jumped ahead, and schedules follow it gradually",
            next=f"check the managers' clocks; `stackd run {name}` runs the job now",
        )


def _current_run_problems(view: View, service: Service, runs: Runs, problem: partial[ProblemView]) -> Iterator[ProblemView]:
    assert runs.current is not None
    name, since = service.name, rfc3339(runs.current.started_at)
    stop = f"`stackd run --stop {name}`"
    if runs.skipped > SKIPS_TOLERATED:
        yield problem(
            kind="run-overlap",
            since=since,
            what=f"{runs.skipped} scheduled runs of {name} were skipped",
            why=wait_reason(view, service) or "an earlier run is still in progress",
            next=f"stop the run with {stop}",
            other_steps=("set a timeout", "schedule the job less often"),
        )
    tasks = tasks_of_run(view, service, runs.current.iteration)
    statuses = [view.status_of(task.id) for task in tasks]
    failed = [status for status in statuses if status.state in (TaskState.FAILED, TaskState.REJECTED)]
    if failed and any(task.failures > RETRIES_TOLERATED for task in tasks):
        what, then = f"the run of {name} keeps failing", f"run `stackd logs {name}` to see the log"
        why = failed[-1].error or failed[-1].message
        yield problem(
            kind="run-retried",
            since=since,
            what=what,
            why=why,
            evidence=failed[-1].last_lines,
            next=then,
            other_steps=(f"stop the run with {stop}",),
        )
    if unplaced := next((task for task in tasks if is_unplaceable(view, task)), None):
        what = f"the run of {name} can't be placed"
        yield problem(
            level="know", kind="run-waiting", since=since, what=what, why=view.status_of(unplaced.id).error
        ).with_remedies(*advice_on_placement(view, service, unplaced))

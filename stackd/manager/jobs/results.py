"""Computes the result of a job's run, as `stackd run` reports it. Pure."""

from __future__ import annotations

from typing import NamedTuple

from stackd.base.ids import ServiceId
from stackd.engine.orchestrate.triggered_jobs import tasks_of_run
from stackd.engine.slots.jobs.runs import runs_of, wanted_completions
from stackd.engine.slots.restart_policy import may_restart, restart_policy_of
from stackd.engine.state.model import Service
from stackd.engine.state.model.runs import Run, RunResult
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View

EXIT_TIMED_OUT = 124
"""Exit code of a run that has timed out, as with timeout(1)."""

EXIT_NO_CODE = 125
"""Exit code of a run that failed without one of its own, as with `docker run`."""

_EXEC_ERRORS = {"permission denied": 126, "not found": 127, "no such file": 127}


class Outcome(NamedTuple):
    """The exit code of a job's finished run. `error` says why it did not complete, unless the exit code is explanation
    enough.
    """

    exit_code: int
    error: str = ""


def outcome_of(view: View, service_id: ServiceId, iteration: int) -> Outcome | None:
    """Return the outcome of one iteration of a job, or None while it is in progress."""
    job = view.services.get(service_id)
    if job is None or job.is_shutting_down:
        return Outcome(EXIT_NO_CODE, "the service was removed")
    if job.runs is not None and job.runs.last is not None and job.runs.last.iteration == iteration:
        return _of_run(job.runs.last)
    if job.iteration != iteration:
        return Outcome(EXIT_NO_CODE, "a newer run of the job has replaced this one")
    return None if job.runs is not None and job.runs.current is not None else _of_tasks(view, job)


def _of_run(run: Run) -> Outcome:
    if run.result is RunResult.COMPLETED:
        return Outcome(0)
    return Outcome(EXIT_TIMED_OUT if run.result is RunResult.TIMED_OUT else _code(run.exit_code, run.message), run.message)


def _of_tasks(view: View, job: Service) -> Outcome | None:
    """Return the outcome of an ordinary job, which runs when it is deployed, or None while it is in progress. A job that is
    retried without limit counts as failed at its first failure.
    """
    runs = runs_of(view, job)
    if runs.number_completed >= max(wanted_completions(view, job), 1):
        return Outcome(0)
    if (stop := job.current_stop) is not None:
        return Outcome(EXIT_TIMED_OUT if stop.result is RunResult.TIMED_OUT else EXIT_NO_CODE, stop.message)
    for task in tasks_of_run(view, job, job.iteration):
        status = view.status_of(task.id)
        has_failed = status.state in (TaskState.FAILED, TaskState.REJECTED)
        if has_failed and may_restart(view, task) and not restart_policy_of(view, task).max_attempts:
            return Outcome(_code(status.exit_code, status.error), f"{status.error}; the job is retried until it completes")
    for slot in runs.given_up.values() if not runs.active else ():
        status = view.status_of(slot.latest.id)
        return Outcome(_code(status.exit_code, status.error), status.error or slot.latest.why_stopped)
    return None


def _code(exit_code: int | None, error: str) -> int:
    """Return the non-zero exit code for a task that did not complete. If the program couldn't be executed, use the code that a
    shell would return.
    """
    causes = (code for words, code in _EXEC_ERRORS.items() if "exec" in error and words in error.lower())
    return exit_code or next(causes, EXIT_NO_CODE)

"""The last and next run of jobs that start on a schedule or by hand. No I/O."""

from __future__ import annotations

from stackd.api.views import RunsView, RunView
from stackd.base.formatting import format_short_duration
from stackd.base.time import SECOND, Instant
from stackd.cli.render.humanize import ago, human_duration, parse_instant


def last_run(runs: RunsView, now: Instant) -> str:
    """Describe a job's run in progress, or else its last run, such as "completed in 41s, 3 hours ago"."""
    if (run := runs.current) is not None:
        return f"{run.state} for {_duration(run, now)}" + (f", {runs.skipped} skipped" if runs.skipped else "")
    if (run := runs.last) is None:
        return "never"
    word = "completed in" if run.state == "completed" else f"{run.state.replace('-', ' ')} after"
    return f"{word} {_duration(run, now)}, {ago(run.finished_at, now)}"


def next_run(runs: RunsView, now: Instant) -> str:
    """Describe when a job runs next, such as "in 9 hours"."""
    if runs.paused:
        return "paused"
    if runs.next_at is None:
        return "" if runs.one_off_of else "unknown" if runs.schedule else "by hand"
    seconds = (parse_instant(runs.next_at) - now) / SECOND
    return f"in {human_duration(seconds).lower()}" if seconds >= 1 else "now"


def run_details(runs: RunsView | None, now: Instant) -> dict[str, str]:
    """Return the lines of `stackd service inspect` about a job's runs."""
    if runs is None:
        return {}
    run = runs.current or runs.last
    return {
        "One-off of": runs.one_off_of,
        "Schedule": f"{runs.schedule} ({runs.time_zone})" if runs.schedule else "",
        "Last run": last_run(runs, now) + (f": {run.message}" if run is not None and run.message else ""),
        "Next run": next_run(runs, now) + (f" ({runs.next_at})" if runs.next_at else ""),
        **{f"Failed run {failed.number}": _failure(failed) for failed in runs.failed},
    }


def _failure(run: RunView) -> str:
    output = f"; see `stackd logs {run.failed_tasks[-1]}`" if run.failed_tasks else ""
    return f"{run.started_at}, {run.message}{output}"


def _duration(run: RunView, now: Instant) -> str:
    end = parse_instant(run.finished_at) if run.finished_at else now
    return format_short_duration(max(0, end - parse_instant(run.started_at)) / SECOND if run.started_at else 0)

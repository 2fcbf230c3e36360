"""Public views of the runs of jobs that start on a schedule or by hand, and of one-off commands."""

from __future__ import annotations

import msgspec


class RunView(msgspec.Struct, frozen=True, kw_only=True):
    """One run of a job or one-off command. `state` is running | stopping | completed | failed | timed-out | stopped, and
    `message` gives the reason.

    `scheduled_for` is None if the run was started by hand. `failed_tasks` has the IDs of the last tasks that didn't complete,
    which `stackd logs` takes, and `last_lines` is an excerpt of one's log.
    """

    state: str
    started_at: str | None
    finished_at: str | None
    scheduled_for: str | None
    exit_code: int | None
    message: str
    number: int = 0
    failed_tasks: tuple[str, ...] = ()
    last_lines: tuple[str, ...] = ()


class RunsView(msgspec.Struct, frozen=True, kw_only=True):
    """The schedule and runs of a job. `schedule` is "" if the job runs only by hand.

    - `next_at`: the next scheduled time, or None if there is no schedule or it is paused.
    - `skipped`: the number of scheduled times that were skipped because the current run was still in progress.
    - `one_off_of`: for a one-off command, the service whose settings it has.
    - `failed`: the latest runs that have failed or timed out, newest first.
    """

    schedule: str
    time_zone: str
    paused: bool
    current: RunView | None
    last: RunView | None
    next_at: str | None
    skipped: int
    one_off_of: str
    failed: tuple[RunView, ...] = ()

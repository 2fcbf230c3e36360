"""Computes when a stack's backups are next to be restored and started in a rehearsal. No I/O."""

from __future__ import annotations

from stackd.base.time import HOUR, Instant, after
from stackd.engine.state.model import Stack
from stackd.engine.state.model.data_operations import RehearsalState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.stack_data import rehearsal_settings
from stackd.spec.syntax.cron import load_time_zone, next_after, parse_schedule

RETRY = HOUR
"""Time after which a drill that could not run is tried again, unless the schedule comes first."""


def drill_due_at(view: View, stack: Stack) -> Instant | None:
    """Return when a stack's next drill is due, or None if it has no schedule. Any number of missed times makes one drill."""
    if not stack.data.scheduled_since or not (settings := rehearsal_settings(view, stack.name)).schedule:
        return None
    last = stack.data.drill
    since = max(stack.data.scheduled_since, last.finished_at if last is not None else Instant(0))
    due = next_after(parse_schedule(settings.schedule), load_time_zone(settings.time_zone or "UTC"), since)
    return min(due, after(since, RETRY)) if due and last is not None and last.state is RehearsalState.NOT_RUN else due


def due_drills(view: View, now: Instant) -> list[str]:
    """Return the stacks whose drill is due, the one that has waited longest first."""
    times = ((drill_due_at(view, row), row.name) for row in view.stacks.values())
    return [name for _, name in sorted((at, name) for at, name in times if at is not None and at <= now)]

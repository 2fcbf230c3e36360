"""Formats the results of rehearsals."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.api.views import RehearsalView, StackView
from stackd.base.control_characters import escape_line
from stackd.base.formatting import format_short_duration
from stackd.base.time import Instant
from stackd.cli.render.humanize import ago


def rehearsal_text(one: RehearsalView, now: Instant) -> str:
    version = f" with {one.ref} {one.commit[:12]}".rstrip() if one.ref else ""
    lines = [f"Rehearsal of {one.stack}{version}: {one.state.replace('-', ' ')}"]
    lines += (f"{saved.volume}: snapshot {saved.snapshot}, taken {ago(saved.at, now)}" for saved in one.volumes)
    if one.left_out:
        lines.append(f"Left out: the data of {', '.join(one.left_out)}, which {one.stack} needs.")
    if one.restore_seconds is not None:
        lines.append(f"Restored on {one.node} in {format_short_duration(one.restore_seconds)}.")
    lines += (f"  | {escape_line(line)}" for line in one.output)
    if one.state == "passed":
        lines.append(f"Passed in {format_short_duration(one.duration_seconds or 0)}: {one.message}.")
    return "\n".join(lines)


def drill_lines(stacks: Iterable[StackView], now: Instant) -> Iterator[str]:
    """Yield a line of `stackd status` for each stack that has had a restore drill."""
    for one in (one for stack in stacks for one in stack.rehearsals if one.is_drill):
        when, took = ago(one.finished_at, now), format_short_duration(one.duration_seconds or 0)
        result = f"restored and started {when}, in {took}" if one.state == "passed" else f"{one.state.replace('-', ' ')} {when}"
        yield f"Drill      {one.stack}: {result}"

"""The summary of `stackd status`, for the whole cluster or for the part that a limited user sees. No I/O."""

from __future__ import annotations

from typing import NamedTuple

from stackd.api.views import ACT, ProblemView, SourceView, StackView
from stackd.engine.slots.health import DEGRADED, FAILED, HEALTHY, PROGRESSING, STOPPED

_HEALTH_ORDER = (STOPPED, HEALTHY, PROGRESSING, DEGRADED, FAILED)


class StatusSummary(NamedTuple):
    sync: str
    health: str
    converged: bool


def summarize_status(
    stacks: tuple[StackView, ...],
    sources: tuple[SourceView, ...],
    problems: tuple[ProblemView, ...],
    held_back: tuple[str, ...],
) -> StatusSummary:
    """Combine the states of stacks and sources. `held_back` names the stacks whose removal waits for an approval.

    The previews of pull requests count only if no other source is shown.
    """
    previews = [source for source in sources if source.preview_of]
    if 0 < len(previews) < len(sources):
        ignored = {stack for source in previews for stack in source.stacks}
        stacks = tuple(stack for stack in stacks if stack.name not in ignored)
        held_back = tuple(stack for stack in held_back if stack not in ignored)
        sources = tuple(source for source in sources if not source.preview_of)
    is_as_committed = not held_back and all(one.state != "rolled_back" for one in sources)
    is_observed = all(one.kind != "restore" for one in problems)  # until then, task states are those of the backup
    return StatusSummary(
        sync=_sync(sources, stacks),
        health=worst_health([*(stack.health for stack in stacks), *(DEGRADED for one in problems if _affects_health(one))]),
        converged=is_observed and is_as_committed and all(stack.converged for stack in stacks),
    )


def worst_health(healths: list[str]) -> str:
    """Return the worst of several health states, or "healthy" if there are none."""
    return max(healths, key=_HEALTH_ORDER.index, default="healthy")


def _affects_health(problem: ProblemView) -> bool:
    """Return True if a problem degrades the cluster. Those of git sources don't: they show in the sync status. Nor does a
    canary that waits for a decision, or a build.
    """
    return (
        problem.level == ACT
        and problem.kind not in ("canary", "build", "build-failed", "source")
        and (not problem.source or bool(problem.stack))
    )


def _sync(sources: tuple[SourceView, ...], stacks: tuple[StackView, ...]) -> str:
    if any(source.error for source in sources):
        return "error"
    if any(not (source.seen or source.promotion) for source in sources):
        return "unknown"
    waiting = any(
        source.held_prune or source.awaits or source.hold or source.held_stacks or source.waits or source.promotion
        for source in sources
    )
    return "out-of-sync" if waiting or any(stack.sync != "synced" for stack in stacks) else "synced"

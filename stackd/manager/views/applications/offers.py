"""Decides what a user can do about a deployment: read its plan, roll it back, or return to it. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence, Set

from stackd.api.control.history import HistoryEntryView, entry_of_revision
from stackd.api.control.revisions import RevisionView
from stackd.api.views import ProblemView
from stackd.base.time import Instant
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.releases.history import current_release
from stackd.engine.state.view import View
from stackd.manager.views.sources.reasons import source_reasons

FindProblems = Callable[[], Iterable[ProblemView]]

_GATES_WITH_A_PLAN = ("promotion", "approval", "window", "image", "needs")
"""The kinds of reasons that a commit can be planned behind. Before its build, it lacks the images."""


def waiting_commit(view: View, source_name: str, prefix: str, stacks: Set[str], now: Instant) -> str:
    """Return the commit with this prefix if it waits at a gate, as a whole or for one of `stacks`. Otherwise return ""."""
    source = view.sources.get(source_name)
    if source is None:
        return ""
    for reason in source_reasons(view, source, now):
        is_at_gate = reason.kind in _GATES_WITH_A_PLAN and not reason.is_next
        if is_at_gate and reason.commit.startswith(prefix) and (not reason.stack or reason.stack in stacks):
            return reason.commit
    return ""


def stacks_to_roll_back(view: View, steps: Sequence[RevisionView], find_problems: FindProblems) -> tuple[str, ...]:
    """Return the stacks in which `steps` are failing, if a rollback ends that. Few need a look at the problems."""
    stacks = {remains.stack for step in steps for remains in step.remains if remains.rollback}
    ids = {step.id for step in steps}
    releases = (current_release(view, stack) for step in steps for stack in step.changed or ())
    unproven = {release.stack for release in releases if release and release.revision in ids and not release.has_worked}
    if unproven - stacks:
        stacks |= unproven.intersection(problem.stack for problem in find_problems() if problem.is_undone_by_rollback)
    return tuple(sorted(stacks))


def may_return_to_revision(view: View, revision: RevisionView, entry: HistoryEntryView | None) -> bool:
    latest = latest_revision(view, revision.source)
    is_present = bool(revision.source) and latest is not None and latest.label == revision.commit
    return revision.kept and not is_present and _has_worked(entry or entry_of_revision(revision))


def may_return_to_release(view: View, release: RevisionView) -> bool:
    current = current_release(view, release.stacks[0])
    is_present = current is not None and current.label == release.commit
    return release.kept and not is_present and _has_worked(entry_of_revision(release))


def _has_worked(entry: HistoryEntryView) -> bool:
    """Return True if all that an entry has deployed has converged, even if it was rolled back afterwards."""
    return entry.is_partial or (entry.earlier_state or entry.state) == "converged"

"""The history as people read it: one entry for each commit, rollback and healing, with a line for each stack."""

from __future__ import annotations

import enum
from collections.abc import Sequence

from stackd.api.control.revisions import CommitBuildView, EndingView, RevisionChangeView, RevisionView
from stackd.api.views import View


class EntryKind(enum.StrEnum):
    COMMIT = "commit"
    """A commit, or a state of a watched directory, whether or not it was deployed."""
    APPLY = "apply"
    ROLLBACK = "rollback"
    RETRY = "retry"
    HEALING = "healing"


class EntryStackView(View, frozen=True, kw_only=True):
    """The outcome of an entry's change to one stack.

    - `state`, `message`: as in `HistoryEntryView`.
    - `revision`: the ID of the revision that has deployed the change, or "".
    - `is_current`: the stack's present release comes from that revision.
    """

    stack: str
    state: str
    message: str = ""
    revision: str = ""
    is_current: bool = False


class HistoryEntryView(View, frozen=True, kw_only=True):
    """One event in the history. A commit is one entry, also if `needs` or an approval has deployed it in several revisions.

    - `revisions`: the IDs of its steps, oldest first. A healing and a commit that wasn't deployed have none.
    - `commit`, `author`, `subject`: for a rollback, those of the version to which it has returned, from `back_from`.
    - `principal`: who has deployed it or rolled back. It is `system` for an automatic revert.
    - `state`: rolling | paused | converged | waiting | refused | failed | rolled_back | superseded | overtaken (by the commit
      `newer`, before any of it was deployed). It is converged only if it is so in all its `stacks`.
    - `earlier_state`: the state that it had until it was rolled back, or "".
    - `is_current`: it is the newest entry that has deployed something from its source.
    - `is_last_working`: it is the newest commit of its source that has converged, and that nobody has rolled back.
    - `is_retry`: it has failed or was rolled back, so deploying it again is a retry.
    - `changes`: what a healing has undone.
    """

    kind: str
    source: str
    commit: str
    at: str | None
    state: str
    message: str = ""
    revisions: tuple[str, ...] = ()
    stacks: tuple[EntryStackView, ...] = ()
    tag: str = ""
    author: str = ""
    subject: str = ""
    principal: str = ""
    approved_by: str = ""
    duration_seconds: float | None = None
    earlier_state: str = ""
    back_from: str = ""
    newer: str = ""
    builds: tuple[CommitBuildView, ...] = ()
    changes: tuple[RevisionChangeView, ...] = ()
    is_current: bool = False
    is_last_working: bool = False
    is_retry: bool = False

    @property
    def is_partial(self) -> bool:
        """Return True if some of its stacks have converged, and the others were never deployed."""
        has_converged = any(stack.state == "converged" for stack in self.stacks)
        return has_converged and self.state in ("waiting", "refused", "superseded")


def entry_of_revision(revision: RevisionView) -> HistoryEntryView:
    """Return the entry of one revision, or of a commit that has none, without lines for its stacks."""
    ending = revision.ending or EndingView(state=revision.result)
    kind = EntryKind.COMMIT if revision.source else EntryKind.APPLY
    if revision.back_from:
        kind = EntryKind.ROLLBACK
    return HistoryEntryView(
        kind=kind,
        source=revision.source,
        commit=revision.commit,
        at=revision.deployed_at,
        state=ending.state,
        message=revision.message,
        revisions=(revision.id,) if revision.id else (),
        tag=revision.tag,
        author=revision.author,
        subject=revision.subject,
        principal=revision.principal,
        approved_by=revision.approved_by,
        duration_seconds=revision.duration_seconds,
        earlier_state=ending.earlier_state,
        back_from=revision.back_from,
        newer=revision.newer,
        builds=revision.builds,
    )


def describe_state(state: str) -> str:
    return state.replace("_", " ")


def describe_result(entry: HistoryEntryView) -> str:
    """Word an entry's result, for `stackd history` and the dashboard."""
    if entry.earlier_state:
        return f"{entry.earlier_state}, then rolled back"
    result = "partly deployed" if entry.is_partial else describe_state(entry.state)
    states = {build.state for build in entry.builds}
    if states.isdisjoint(("failed", "building")):
        return result
    phase = "build failed" if "failed" in states else "building"
    if any(stack.state == "converged" for stack in entry.stacks) and entry.state != "converged":
        return f"partly deployed, {phase}"
    return f"{result}, {phase}" if entry.revisions and result != "failed" else phase


def find_entry(revision: RevisionView, entries: Sequence[HistoryEntryView]) -> HistoryEntryView | None:
    """Return the entry that has a revision, or a commit without one, among the entries of its commit."""
    for entry in entries:
        is_undeployed = entry.kind == EntryKind.COMMIT and not entry.revisions
        if entry.source == revision.source and (revision.id in entry.revisions or (is_undeployed and not revision.id)):
            return entry
    return None

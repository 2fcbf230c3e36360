"""Pure functions that decide which deployment statuses of commits to post to the git forge of a git source."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.base.time import Instant
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.model import Source
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import RevisionState, SentNotification, SourceKind, WaitReason
from stackd.engine.state.view import View
from stackd.notify.commit_status import CommitStatus, Outcome

COMMITS_REMEMBERED = 10
"""Number of recent commits for which the status posted to the git forge (such as GitHub) is remembered, because it may still
change.
"""

_NO_FAULT_OF_THE_COMMIT = (
    "source.git.",
    "source.ref.",
    "source.unreadable",
    "source.elsewhere",
    "source.failed",
    "source.suspended",
)


def statuses_due(
    view: View, source: Source, sent: Iterable[SentNotification]
) -> tuple[tuple[CommitStatus, SentNotification], ...]:
    """Return the deployment statuses of commits that still have to be posted to the git forge (such as GitHub), each with the
    record that marks it as posted.
    """
    if source.kind is not SourceKind.GIT:
        return ()
    known = {one.subject: one for one in sent if one.key.startswith(_STATUS)}
    latest, status = latest_revision(view, source.name), view.source_statuses.get(source.name)
    commits = [one.subject for one in known.values() if not one.is_over]
    commits += [latest.label if latest is not None else "", status.seen if status is not None else ""]
    found = []
    for commit in dict.fromkeys(filter(None, commits)):
        one = _status_of(view, source, status, commit)
        key = f"{_STATUS}{one.outcome}"
        if commit not in known or known[commit].key != key:
            is_over = one.outcome in (Outcome.DONE, Outcome.FAILED, Outcome.SUPERSEDED)
            found.append((one, SentNotification(key=key, subject=commit, at=Instant(0), is_over=is_over)))
    return tuple(found)


_STATUS = "status:"


def without_statuses(sent: Iterable[SentNotification]) -> tuple[SentNotification, ...]:
    return tuple(one for one in sent if not one.key.startswith(_STATUS))


def with_statuses(sent: Iterable[SentNotification], new: Iterable[SentNotification]) -> tuple[SentNotification, ...]:
    """Merge the records of newly posted commit statuses into those already `sent`. Return them oldest first, keeping only the
    last COMMITS_REMEMBERED commits.
    """
    records = {one.subject: one for one in sent if one.key.startswith(_STATUS)}
    for one in new:
        records.pop(one.subject, None)
        records[one.subject] = one
    return tuple(records.values())[-COMMITS_REMEMBERED:]


def _status_of(view: View, source: Source, status: SourceStatus | None, commit: str) -> CommitStatus:
    is_present = status is not None and status.seen == commit
    revisions = [row for row in view.revisions.values() if (row.source, row.label) == (source.name, commit)]
    revision = max(revisions, key=lambda row: (row.created_at, row.id), default=None)
    if is_present and status is not None:
        if status.error and revision is None and not status.error_code.startswith(_NO_FAULT_OF_THE_COMMIT):
            return CommitStatus(commit, Outcome.FAILED, status.error)
        if status.waits and (revision is None or revision.state is RevisionState.CONVERGED):
            return CommitStatus(commit, Outcome.WAITING, "; ".join(_waits(status)))
    if revision is None:
        return CommitStatus(
            commit, *((Outcome.WAITING, "") if is_present else (Outcome.SUPERSEDED, "superseded by a newer commit"))
        )
    return CommitStatus(commit, _OUTCOMES.get(revision.state, Outcome.FAILED), revision.message)


_OUTCOMES = {
    RevisionState.PENDING: Outcome.WAITING,
    RevisionState.AWAITING_APPROVAL: Outcome.WAITING,
    RevisionState.ROLLING: Outcome.ROLLING,
    RevisionState.CONVERGED: Outcome.DONE,
    RevisionState.SUPERSEDED: Outcome.SUPERSEDED,
}


def _waits(status: SourceStatus) -> Iterator[str]:
    for wait in status.waits:
        what = "for approval" if wait.reason is WaitReason.APPROVAL else "for its deployment window"
        yield f"{wait.stack or 'the commit'} is waiting {what}"

"""Pure functions that decide which notifications and commit statuses to send about a git repository and the services deployed
from it.

Problems are recomputed on each pass, and sent notifications are stored. A new leader therefore continues where the previous one
stopped, and repeats at most the last message.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from stackd.api.views import ProblemView
from stackd.base.time import HOUR, Instant
from stackd.engine.admit.revisions import latest_revision
from stackd.engine.slots.health import service_condition
from stackd.engine.state.model import Source
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import RevisionState, SentNotification, SourceKind, WaitReason
from stackd.engine.state.view import View
from stackd.manager.views.problems import ACT, service_problem, source_problems
from stackd.manager.views.stacks import source_view
from stackd.notify.commit_status import CommitStatus, Outcome
from stackd.notify.message import Notification

REPEAT_NS = HOUR
"""Minimum interval between notifications about the same failure."""

COMMITS_REMEMBERED = 10
"""Number of recent commits for which the status posted to the git forge (such as GitHub) is remembered, because it may still
change.
"""

_NO_RECOVERY_NOTICE = ("approval", "held-back")
"""Problem kinds that get no recovery notification, because a user resolved them."""

_NO_FAULT_OF_THE_COMMIT = (
    "source.git.",
    "source.ref.",
    "source.unreadable",
    "source.elsewhere",
    "source.failed",
    "source.suspended",
)


class Topic(NamedTuple):
    """A current problem and the notification that reports it. `subject` is the affected service or git source, which counts as
    recovered once it has no such problem left.
    """

    key: str
    subject: str
    news: Notification


class SourceProblems(NamedTuple):
    """The current problems of a git repository and of the services deployed from it. `unsettled` names those that must not be
    reported as recovered yet, because they are still rolling out or have failed only once.
    """

    topics: tuple[Topic, ...]
    unsettled: frozenset[str] = frozenset()


def current_problems(view: View, source: Source) -> SourceProblems:
    """Return the current problems of a git source and of the services deployed from it."""
    latest = latest_revision(view, source.name)
    is_open = source.suspension is not None or (latest is not None and latest.state is RevisionState.ROLLING)
    topics, unsettled = [], {f"source {source.name}"} if is_open else set()
    shown = source_view(view, source, (), None)
    for found in source_problems(shown):
        if found.level == ACT:
            event = "approval" if found.kind in _NO_RECOVERY_NOTICE else "problem"
            waiting = [wait.stack for wait in shown.waits if wait.reason == WaitReason.APPROVAL]
            for name in waiting if found.kind == "approval" and waiting else ("",):  # each stack has its own recipients
                what = f"changes to {name} are awaiting approval" if name else found.what
                evidence = _evidence(view, source) if found.kind == "held" else ()
                one = msgspec.structs.replace(found, stack=name, what=what, evidence=evidence)
                topics.append(_topic(f"{found.kind}:{found.code}{name}", f"source {source.name}", event, one))
    for stack in view.stacks.values():
        for service in view.services_of_stack(stack.name) if stack.owner.source == source.name else ():
            trouble = service_condition(view, service)
            problem = service_problem(view, service, trouble)
            if problem is not None and (problem.level == ACT or problem.kind == "rolled-back"):
                topics.append(_topic(problem.kind, service.name, "problem", problem))
            elif trouble is not None:
                unsettled.add(service.name)
    return SourceProblems(tuple(topics), frozenset(unsettled))


def _evidence(view: View, source: Source) -> tuple[str, ...]:
    """Return the task errors and last log lines of a git source's failed commit that was rolled back."""
    failed = [row for row in view.revisions.values() if source.hold is not None and row.label == source.hold.commit]
    evidence = max(failed, key=lambda row: row.created_at).evidence if failed else ()
    return tuple(line for one in evidence for line in (f"{one.task}: {one.message}", *one.last_lines))


def _topic(kind: str, subject: str, event: str, problem: ProblemView) -> Topic:
    news = Notification(
        event=event,
        subject=problem.subject,
        what=problem.what,
        stack=problem.stack,
        why=problem.why,
        evidence=problem.evidence,
        next=problem.next,
        commit=problem.revision,
        since=problem.since,
    )
    return Topic(f"{kind}:{subject}:{problem.revision}", subject, news)


class DueNotifications(NamedTuple):
    """The notifications to send now, each paired with the record that marks it as sent, and the records of earlier
    notifications that must be kept.
    """

    news: tuple[tuple[Notification, SentNotification], ...]
    kept: tuple[SentNotification, ...]


def due_notifications(current: SourceProblems, sent: Iterable[SentNotification], now: Instant) -> DueNotifications:
    """Compare the `current` problems with the notifications already `sent`, and return those to send now: each new failure
    once, a recurrence at most hourly, and each recovery.
    """
    before = {one.key: one for one in sent}
    news: list[tuple[Notification, SentNotification]] = []
    kept: list[SentNotification] = []
    for topic in current.topics:
        known = before.pop(topic.key, None)
        if known is not None and (not known.is_over or now - known.at < REPEAT_NS):
            kept.append(known)
        else:
            news.append((topic.news, SentNotification(key=topic.key, subject=topic.subject, at=now)))
    troubled = {topic.subject for topic in current.topics}
    for one in before.values():
        over = msgspec.structs.replace(one, is_over=True)
        if one.is_over:
            kept += [one] if now - one.at < REPEAT_NS else []
        elif one.subject in current.unsettled:
            kept.append(one)
        elif one.subject in troubled or one.key.startswith(_NO_RECOVERY_NOTICE):
            kept.append(over)
        elif all(other.subject != one.subject for _, other in news):
            news.append((Notification(event="recovered", subject=one.subject, what=f"{one.subject} has recovered"), over))
        else:
            kept.append(over)
    return DueNotifications(tuple(news), tuple(kept))


# Commit statuses.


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

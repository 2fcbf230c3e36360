"""Admission of what the polls of sources have found, and of the notifications that were sent for them."""

from __future__ import annotations

import msgspec

from stackd.base.levels import FEATURE_LEVEL, downgrade
from stackd.base.refs import follows_tags
from stackd.base.waiting import LOSS_APPROVAL
from stackd.engine.admit.inputs import (
    Applied,
    DeployCommit,
    ReportNotifications,
    ReportSource,
    ReportTokenExpiries,
)
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Source
from stackd.engine.state.sources.previous_release import REASONS_LEVEL, with_reasons, without_reasons
from stackd.engine.state.sources.progress import deferred_changes, progress_of, with_progress
from stackd.engine.state.sources.reasons import sync_error, waiting_removals
from stackd.engine.state.sources.release_tags import with_tag
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import (
    SkippedCommit,
)
from stackd.engine.state.values.known_tags import KnownTags
from stackd.engine.state.values.pending_changes import merge_progress
from stackd.engine.state.view import View

SKIPPED_COMMITS_MAX = 30
"""Maximum number of skipped commits stored per git source. The list is rewritten with every poll result."""


def report_source(draft: Draft, given: ReportSource) -> Applied:
    """Record the result of polling a GitOps source. An unchanged result writes nothing."""
    if not is_news(draft, given):
        return Applied(changed=False)
    if (source := draft.sources.get(given.name)) is not None and _ends_move(source, given):
        draft.put(msgspec.structs.replace(source, moved=False))
    before = draft.source_statuses.get(given.name)
    status = _status_after(draft, given)
    draft.put(msgspec.structs.replace(status, at=draft.now))
    _emit_events(draft, before, status)
    return Applied(changed=True)


def is_news(view: View, given: ReportSource) -> bool:
    """Return True if recording a report would change anything."""
    if (source := view.sources.get(given.name)) is not None and _ends_move(source, given):
        return True
    status = _status_after(view, given)
    if not view.supports(FEATURE_LEVEL):
        status = downgrade(status, view.feature_level)
    return status != view.source_statuses.get(given.name)


def expect_report(draft: Draft, source: str) -> None:
    """Make the polls of a source that has just deployed decide afresh, in case the leader fails before it reports."""
    status = draft.source_statuses.get(source)
    if status is not None and status.progress is not None:
        draft.put(msgspec.structs.replace(status, progress=msgspec.structs.replace(status.progress, basis="")))


def record_tag(draft: Draft, given: DeployCommit) -> None:
    """Store a commit's tag with its deployment, so that a new leader knows which version runs even without a report."""
    before = draft.source_statuses.get(given.source) or SourceStatus(name=given.source, at=draft.now)
    status = with_tag(draft, before, given.label, given.release_tag)
    if status is not before:
        draft.put(status)


def _ends_move(source: Source, given: ReportSource) -> bool:
    """Return True once all stacks of a moved source exist at the new location or were pruned."""
    return source.moved and bool(given.revision) and not (_has_errors(given) or given.removals)


def _has_errors(given: ReportSource) -> bool:
    return bool(given.error) or any(file.stack for file in given.skipped)


def _status_after(view: View, given: ReportSource) -> SourceStatus:
    before = with_reasons(view.source_statuses.get(given.name) or SourceStatus(name=given.name, at=view.now))
    status = msgspec.structs.replace(
        before,
        revision=given.revision or before.revision,
        seen=given.seen or before.seen,
        error=given.error,
        error_code=given.error_code,
        removals=given.removals,
        warnings=given.warnings,
        outlets=given.outlets or before.outlets,
        skipped=given.skipped,
        unlisted_stacks=given.unlisted_stacks,
        passed=_skipped_commits(view, before.passed, given),
        known_tags=_known_tags(view, before, given),
    )
    status = with_tag(view, status, given.seen, given.tag)
    if given.earlier_readings is not None:
        status = msgspec.structs.replace(status, earlier_readings=given.earlier_readings)
    if given.progress is not None:
        status = with_progress(status, merge_progress(given.progress, progress_of(before), view.now))
    status = msgspec.structs.replace(status, deferred=deferred_changes(before, status))
    if view.supports(REASONS_LEVEL):
        return status
    error = sync_error(status)
    return without_reasons(status, error.message, error.code)


def _known_tags(view: View, before: SourceStatus, given: ReportSource) -> KnownTags | None:
    source = view.sources.get(given.name)
    if source is None or not follows_tags(source.ref):
        return None
    return given.known_tags or before.known_tags


def report_notifications(draft: Draft, given: ReportNotifications) -> Applied:
    """Record the notifications sent for a GitOps source, so that they are not sent again."""
    status = draft.source_statuses.get(given.name)
    if status is None or (status.told, status.untold) == (given.told, given.untold):
        return Applied(changed=False)
    draft.put(msgspec.structs.replace(status, told=given.told, untold=given.untold))
    return Applied(changed=True)


def report_token_expiries(draft: Draft, given: ReportTokenExpiries) -> Applied:
    status = draft.source_statuses.get(given.source)
    if status is None or status.token_expiries == given.expiries:
        return Applied(changed=False)
    draft.put(msgspec.structs.replace(status, token_expiries=given.expiries))
    return Applied(changed=True)


def _skipped_commits(view: View, known: tuple[SkippedCommit, ...], given: ReportSource) -> tuple[SkippedCommit, ...]:
    """Return the updated list of a git source's commits that were not deployed, oldest first. A commit that was still waiting
    when a newer one appeared is marked as superseded.
    """
    found = {one.commit: one for one in known}
    deployed = {row.label for row in view.revisions.values() if row.source == given.name} if given.passed else set()
    for one in given.passed:
        if one.error or one.commit not in deployed:  # an unreported poll may have deployed the commit
            before = found.get(one.commit) or SkippedCommit(commit=one.commit, at=view.now)
            found[one.commit] = msgspec.structs.replace(one, at=before.at, failed_builds=before.failed_builds)
    if (given.revision or not _has_errors(given)) and all(one.commit != given.seen for one in given.passed):
        found.pop(given.seen, None)  # the commit has been deployed since
    return tuple(
        msgspec.structs.replace(one, newer=given.seen)
        if given.seen not in ("", one.commit) and not (one.error or one.newer)
        else one
        for one in list(found.values())[-SKIPPED_COMMITS_MAX:]
    )


def _prune_approval_message(status: SourceStatus) -> str:
    stacks = ", ".join(waiting_removals(status))
    return LOSS_APPROVAL.describe(f"the removal of {stacks}", status.name)


def _emit_events(draft: Draft, before: SourceStatus | None, status: SourceStatus) -> None:
    had_error = sync_error(before).message
    error = sync_error(status).message
    if error and error != had_error:
        draft.event("source.error", status.name, error)
    elif had_error and not error:
        draft.event("source.recovered", status.name, "the source is readable again")
    known = {(wait.stack, wait.reason) for wait in before.waits} if before is not None else set()
    for wait in status.waits:
        if (wait.stack, wait.reason) not in known:
            draft.event("source.waits", status.name, wait.describe("a commit"), stack=wait.stack)
    if waiting_removals(status) not in ((), waiting_removals(before)):
        draft.event("source.prune_held", status.name, _prune_approval_message(status))
    _name_skipped_tags(draft, before, status)


def _name_skipped_tags(draft: Draft, before: SourceStatus | None, status: SourceStatus) -> None:
    if status.known_tags is None:
        return
    named = before.known_tags.skipped if before is not None and before.known_tags is not None else []
    for tag in status.known_tags.skipped:
        if tag not in named:
            draft.event("source.tag_skipped", status.name, f"the tag {tag.name} isn't deployed: {tag.skipped}")

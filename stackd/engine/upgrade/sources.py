"""Converts sources and the results of their last polls."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial

from msgspec.structs import replace

from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Source
from stackd.engine.state.sources.previews import previews_of
from stackd.engine.state.sources.previous_release import with_reasons
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import SYSTEM, Suspension, Wait
from stackd.engine.state.values.pending_changes import PendingChange, RefusedStack, SyncProgress
from stackd.engine.state.view import View
from stackd.engine.upgrade.conversion import Conversion, storing

_DORMANT = "source.elsewhere"
"""The error that leaders up to stackd 1.4 stored for a directory on another manager, which they then stopped reading."""


def suspend_outdated_sources(view: View) -> Iterator[Conversion]:
    """Suspend the sources whose next poll could deploy files that nobody has asked it to."""
    for source in view.sources.values():
        if source.preview_of is not None:
            continue
        if _is_dormant(view.source_statuses.get(source.name)):
            yield partial(_suspend, source, "its directory wasn't being read before the upgrade, and may be out of date")
        elif not source.new_names:
            yield partial(_suspend, source, "since the upgrade, more files count as its stacks, such as app.compose.yaml")


def _is_dormant(status: SourceStatus | None) -> bool:
    return status is not None and status.error_code == _DORMANT


def _suspend(source: Source, cause: str, draft: Draft) -> None:
    """Suspend a source and its previews until a user resumes it. An earlier suspension keeps its reason, but not its end."""
    reason = f"{cause}; check `stackd plan --source {source.name}`, then run `stackd source resume {source.name}`"
    earlier = source.suspension
    if earlier is None:
        suspension = Suspension(at=draft.now, principal=SYSTEM, reason=reason)
    else:
        suspension = Suspension(at=earlier.at, principal=earlier.principal, reason=f"{earlier.reason}; {reason}".lstrip("; "))
    draft.put(replace(source, suspension=suspension, new_names=True))
    draft.event("source.suspended", source.name, reason)
    for preview in previews_of(draft, source.name).values():
        if preview.suspension in (None, earlier):  # an equal suspension ends with the parent's
            preview = replace(preview, suspension=suspension)
        draft.put(replace(preview, new_names=True))
    status = draft.source_statuses.get(source.name)
    if status is not None and _is_dormant(status):
        draft.put(replace(status, error="", error_code=""))


def convert_source_statuses(view: View) -> Iterator[Conversion]:
    """Store the pending changes and the refused stacks that older statuses only imply."""
    for status in view.source_statuses.values():
        progress = status.progress
        if progress is None:
            progress = _progress_from_waits(status.waits)
        if progress.refused_stacks is None and (refused := _implied_refusals(status)):
            progress = replace(progress, refused_stacks=refused)
        if progress != (status.progress or SyncProgress()):
            yield storing(replace(status, progress=progress))


def store_reasons(view: View) -> Iterator[Conversion]:
    """Store the reasons of the stacks that stackd 2.0 has skipped or held, and of the removals that it has left waiting."""
    for status in view.source_statuses.values():
        converted = with_reasons(status)
        if converted != status:
            yield storing(converted)


def _implied_refusals(status: SourceStatus) -> tuple[RefusedStack, ...]:
    """Return each skipped stack with all held removals, since nothing tells which of them it replaces."""
    return tuple(RefusedStack(stack=file.stack, removals=status.held_prune) for file in status.skipped if file.stack)


def _progress_from_waits(waits: Iterable[Wait]) -> SyncProgress:
    """Recover the pending changes from waits that were stored below feature level 10."""
    changes: dict[str, PendingChange] = {}
    for wait in waits:
        group = wait.group or wait.commit  # below feature level 9, only the commit is stored
        change = changes.get(wait.stack) or PendingChange(
            stack=wait.stack,
            definition=wait.definition,
            commit=wait.commit,
            group=group,
            approved=wait.definition if wait.is_approved else "",
        )
        changes[wait.stack] = replace(change, gates=(*change.gates, replace(wait, commit="", group="", is_approved=False)))
    return SyncProgress(pending=tuple(changes.values()))

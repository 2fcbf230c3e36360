"""Chooses the remedies that fit a failed stack and its source. No I/O."""

from __future__ import annotations

from collections.abc import Collection

from stackd.base.refs import follows_tags
from stackd.base.remedies import Remedy, RemedyKind
from stackd.engine.state.model import Source
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.history import is_complete_revert, rejected_release, rollback_targets
from stackd.engine.state.releases.holds import holds_of
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.sources.release_tags import tag_of
from stackd.engine.state.values import SourceKind, WaitReason
from stackd.engine.state.view import View
from stackd.engine.state.volumes.stack_data import stack_data
from stackd.manager.views.needed_outages import needed_stack_down

_GATES_OF_A_FIX = (WaitReason.APPROVAL, WaitReason.WINDOW, WaitReason.IMAGE, WaitReason.STACK)
"""The gates at which a change is ready. One that waits for its build or promotion may need a fix itself."""


def fix_of_stack(view: View, stack: str) -> Remedy:
    """Return the way in which a stack gets a corrected version."""
    source = view.sources.get(source_of(view, stack))
    if source is not None:
        return waiting_fix(view, source, [stack]) or fix_of_source(view, source)
    return Remedy(RemedyKind.APPLY if view.stored_releases(stack) else RemedyKind.DEPLOY)


def waiting_fix(view: View, source: Source, stacks: Collection[str]) -> Remedy | None:
    """Say what a newer change to one of the failed `stacks` waits for, so that nobody is told to push what they have pushed."""
    status = view.source_statuses.get(source.name)
    if status is None or source.suspension is not None:
        return None
    waits = (wait for wait in status.waits if wait.reason in _GATES_OF_A_FIX and any(map(wait.concerns, stacks)))
    if (wait := next(waits, None)) is None:
        return None
    if wait.reason is WaitReason.APPROVAL:
        return Remedy(RemedyKind.APPROVE, source.name)
    return Remedy(RemedyKind.AWAIT, wait.awaited)


def fix_after_rollback(view: View, source: Source) -> Remedy:
    """Return the way in which the rolled back stacks of a source get a corrected version."""
    return waiting_fix(view, source, [hold.stack for hold in holds_of(view, source)]) or fix_of_source(view, source)


def fix_of_source(view: View, source: Source) -> Remedy:
    """Return the way in which a correction reaches a source, through the sources that it follows."""
    if (upstream := view.sources.get(source.after)) is not None:
        return fix_of_source(view, upstream)
    if source.kind is SourceKind.DIRECTORY:
        return Remedy(RemedyKind.EDIT)
    if not follows_tags(source.ref):
        return Remedy(RemedyKind.PUSH)
    status = view.source_statuses.get(source.name)
    if status is not None and (highest := tag_of(view, source.name, status.seen)):
        return Remedy(RemedyKind.HIGHER_TAG, highest)
    return Remedy(RemedyKind.FIRST_TAG)


def stack_rollback_command(view: View, stack: str) -> str:
    """Return the command that takes a stack one release back, or "" if it has been reverted as far as it can go.

    A plain rollback changes nothing after a complete revert, so the command then names its target.
    """
    history = view.stored_releases(stack)
    if not history or not is_complete_revert(history[-1]):
        return f"stackd rollback {stack}"
    target = next(rollback_targets(view, history), None)
    return f"stackd rollback {stack} --to {target.number}" if target is not None else ""


def data_rollback_step(view: View, stack: str) -> str:
    """Return the hint for a rolled back stack whose rejected release may have changed data that has a snapshot, or ""."""
    rejected = rejected_release(view.stored_releases(stack))
    if rejected is None or rejected.is_undone or _has_written_nothing(view, rejected) or needed_stack_down(view, stack):
        return ""
    checkpoints = stack_data(view, stack).checkpoints
    if not any(checkpoint.saved for checkpoint in checkpoints if checkpoint.revision == rejected.revision):
        return ""
    return Remedy(RemedyKind.DATA_ROLLBACK, stack).text


def _has_written_nothing(view: View, rejected: Release) -> bool:
    if rejected.served is not None and rejected.served.completed_jobs:
        return False
    revision = view.revisions.get(rejected.revision)
    return revision is not None and revision.revert is not None and rejected.stack in revision.revert.untouched

"""API representations of a stack's releases, and the problems of stacks that a rollback holds."""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set

from msgspec.structs import replace

from stackd.api.control.releases import StackReleaseView
from stackd.api.views import ACT, KNOW, ProblemView, rfc3339
from stackd.base.formatting import describe_principal
from stackd.base.ids import COMMIT_DIGITS
from stackd.base.time import SECOND
from stackd.base.waiting import AFTER_STACK_ROLLBACK
from stackd.engine.outcome.revisions import FAILURES
from stackd.engine.state.model import Source
from stackd.engine.state.model.releases import Release, StackHold
from stackd.engine.state.releases.history import release_images, releases_of
from stackd.engine.state.releases.holds import hold_of, holds_of
from stackd.engine.state.sources.release_tags import tag_of
from stackd.engine.state.view import View
from stackd.engine.state.volumes.stack_data import stack_data
from stackd.manager.views.hints import retry_command
from stackd.manager.views.releases.drift import rollback_cause
from stackd.manager.views.releases.ending import ending_of_release
from stackd.manager.views.releases.restores import saved_view
from stackd.manager.views.releases.revisions import revision_view
from stackd.manager.views.releases.stack_results import rollback_of
from stackd.manager.views.remedies import data_rollback_step, fix_of_source, waiting_fix


def release_views(view: View, stack: str) -> tuple[StackReleaseView, ...]:
    """Return the releases of a stack, newest first. They reveal nothing of other stacks."""
    history = releases_of(view, stack)
    return tuple(release_view(view, history, release) for release in reversed(history))


def release_view(view: View, history: Sequence[Release], release: Release) -> StackReleaseView:
    source, stack = view.sources.get(release.source), release.stack
    hold = hold_of(view, source, stack) if source is not None else None
    checkpoints = (one for one in stack_data(view, stack).checkpoints if one.revision == release.revision)
    shown = StackReleaseView(
        id=release.revision,
        commit=release.label,
        source=release.source,
        tag=tag_of(view, release.source, release.label),
        author=release.author,
        subject=release.subject,
        principal=str(release.principal),
        deployed_at=rfc3339(release.created_at),
        finished_at=rfc3339(release.finished_at),
        duration_seconds=round((release.finished_at - release.created_at) / SECOND, 1) if release.finished_at else None,
        result=release.state.value,
        message=release.cause.message if release.cause else "",
        stacks=(stack,),
        changed=(stack,),
        changes=(),
        more_changes=0,
        kept=release.manifest in view.manifests,
        snapshots=tuple(saved_view(saved) for one in checkpoints for saved in one.saved),
        number=release.number,
        images=release_images(view, release),
        is_current=release == history[-1] and stack in view.stacks,
        is_held=hold is not None and hold.release == release.number,
        restores=release.restores,
        stayed=release.stayed,
    )
    if (rollback := rollback_of(history, release)) is not None:
        shown = replace(shown, rolled_back_by=str(rollback.principal))
    before = [one for one in history if one.number < release.number][-1:]
    services = {view.full_service_name(stack, name) for one in (*before, release) for name in release_images(view, one)}
    shown = _with_details(view, shown, services)
    ending = ending_of_release(view, history, release, shown.ending)
    return replace(shown, ending=ending, is_last_working=release == _last_working(history), is_retry=ending.state in FAILURES)


def _last_working(history: Sequence[Release]) -> Release | None:
    worked = (release for release in reversed(history) if release.has_worked and not release.is_undone)
    return next((release for release in worked if rollback_of(history, release) is None), None)


def _with_details(view: View, shown: StackReleaseView, services: Set[str]) -> StackReleaseView:
    """Add what a release's revision says about `services`, for as long as that record is kept."""
    if (revision := view.revisions.get(shown.id)) is None:
        return shown
    whole = revision_view(view, revision)
    if shown.stacks in (revision.stacks, revision.changed) and shown.result == whole.result:
        shown = replace(shown, message=whole.message, phases=whole.phases, more_changes=whole.more_changes)
    return replace(
        shown,
        back_from=whole.back_from,
        approved_by=whole.approved_by,
        may_revert=whole.may_revert,
        ending=whole.ending,
        remains=tuple(remains for remains in whole.remains if remains.stack in shown.stacks),
        changes=tuple(one for one in whole.changes if one.service in services),
        evidence=tuple(one for one in whole.evidence if one.task.rpartition(".")[0] in services),
    )


def hold_problems(view: View) -> Iterator[ProblemView]:
    """Yield a problem for each held stack, unless that of its held source or of a rolled back service covers it."""
    for source in view.sources.values():
        for hold in holds_of(view, source):
            if hold.fallbacks and any(rollback_cause(view, service) for service in view.services_of_stack(hold.stack)):
                continue
            if source.hold is None or source.hold.commit != hold.commit:
                yield _hold_problem(view, source, hold)


def _hold_problem(view: View, source: Source, hold: StackHold) -> ProblemView:
    history, commit = releases_of(view, hold.stack), hold.commit[:COMMIT_DIGITS]
    rejected = next((one for one in history if one.number == hold.release), None)
    shown = release_view(view, history, rejected) if rejected is not None else None
    why = f"{describe_principal(str(hold.principal))} rolled back from {commit}"
    if hold.is_automatic:
        why = f"commit {commit} has failed" + (f": {rejected.cause.message}" if rejected and rejected.cause else "")
    others = [f"to try again as it is, run `{retry_command(source.name, hold)}`"]
    if data_step := data_rollback_step(view, hold.stack):
        others.append(data_step)
    return ProblemView(
        kind="stack-held",
        expected=not hold.is_automatic,
        level=ACT if hold.is_automatic else KNOW,
        subject=hold.stack,
        stack=hold.stack,
        source=source.name,
        revision=hold.commit,
        what=f"stack {hold.stack} is {AFTER_STACK_ROLLBACK}",
        why=why,
        next=(waiting_fix(view, source, [hold.stack]) or fix_of_source(view, source)).text,
        other_steps=tuple(others),
        since=rfc3339(hold.at),
        evidence=tuple(
            line for one in (shown.evidence if shown else ()) for line in (f"{one.task}: {one.message}", *one.last_lines)
        ),
    )

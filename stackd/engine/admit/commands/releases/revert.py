"""Automatic revert of a failed revision (`--on-failure revert`): each service of the failed group returns to what worked
just before, and its stack is held there (`holds`). If only its services ask for that, some may stay (`revert_plan`).

The revert runs in the engine step after the failure was detected, and is checked again after a leader change. If an old
version doesn't start, `reinstatement` takes over.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from msgspec.structs import replace

from stackd.base.ids import ManifestDigest
from stackd.base.time import MILLISECOND, after
from stackd.engine.admit.commands.releases.deploy import restore_stacks
from stackd.engine.admit.commands.releases.revert_plan import UNRELATED, RevertPlan, limit_to_returning
from stackd.engine.admit.inputs import RestoreStacks
from stackd.engine.admit.refusal import Refusal
from stackd.engine.outcome.blame import blamed_services
from stackd.engine.outcome.failed_reverts import find_displaced
from stackd.engine.outcome.members import affected_stacks
from stackd.engine.outcome.revisions import FAILURES, last_good_revision, latest_revision
from stackd.engine.state.dirty import REVERTING, Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Revision, Service
from stackd.engine.state.model.manifest import StackManifest, manifest_of
from stackd.engine.state.model.releases import Release, Revert
from stackd.engine.state.releases.history import (
    current_manifest,
    current_release,
    release_histories,
    restorable_manifest,
    revert_targets,
    rollback_targets,
)
from stackd.engine.state.releases.records import record_revert, restored_release
from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.values import SYSTEM, RevisionState
from stackd.engine.state.view import View

FAILED_TO_REVERT = "revision.stays"
"""Kind of the event that explains why a failed deployment could not be reverted automatically."""

_NO_TARGET = "no earlier revision was deployed successfully"

_Choice = Callable[[View, Sequence[Release]], ManifestDigest | None]
"""Chooses what a stack with these releases returns to."""


def revert_failed(draft: Draft, dirty: Dirty) -> None:
    """Undo every failed group of stacks that has automatic revert enabled, as far as nothing has replaced it."""
    for failed in list(_failed_groups(draft)):
        if not _is_in_effect(draft, failed):
            continue
        latest = latest_revision(draft, failed.source)
        if failed.source and latest is not None and latest.kind.is_rollback and latest.created_at == draft.now:
            draft.wake(after(draft.now, MILLISECOND), REVERTING)  # only their times order the revisions of a source
            continue
        refusal = _try_revert(draft, dirty, failed, _last_served)
        if refusal is not None and refusal.reply.code != UNRELATED:  # versions of several releases may conflict
            refusal = _try_revert(draft, dirty, failed, _last_whole_release)
        if refusal is not None:
            _emit_event_once(draft, failed, refusal.reply.message)


def _try_revert(draft: Draft, dirty: Dirty, failed: Revision, choose: _Choice) -> Refusal | None:
    savepoint = draft.savepoint()
    try:
        command = _revert_deployment(draft, failed, choose)
        reverts = dict(_describe_reverts(draft, command))
        applied = restore_stacks(draft, dirty, command)
    except Refusal as refusal:
        draft.rollback(savepoint)
        return refusal
    for stack, revert in reverts.items():
        record_revert(draft, stack, applied.revision, revert)
    return None


def _describe_reverts(view: View, command: RestoreStacks) -> Iterator[tuple[str, Revert]]:
    for target in command.stacks:
        release = current_release(view, target.name)
        present = current_manifest(view, target.name)
        if release is not None and present is not None:
            yield target.name, Revert(rejected=release.number, displaced=tuple(find_displaced(view, present, target)))


def _last_served(view: View, history: Sequence[Release]) -> ManifestDigest | None:
    return next((served.manifest for _, served in revert_targets(view, history)), None)


def _last_whole_release(view: View, history: Sequence[Release]) -> ManifestDigest | None:
    return next((release.manifest for release in rollback_targets(view, history) if release.has_worked), None)


def _failed_groups(view: View) -> Iterator[Revision]:
    """Yield the failed revisions that are to be reverted. One that has several groups is narrowed to each that has failed."""
    for revision in view.revisions.values():
        if not revision.may_revert:
            continue
        if not revision.groups and revision.state in FAILURES:
            yield revision
        for group in revision.groups:
            part = replace(revision, changed=group)
            if (failure := _failure_of(view, part)) is not None:
                yield replace(part, state=failure.state, finished_at=failure.finished_at)


def _failure_of(view: View, part: Revision) -> Release | Revision | None:
    """Return the record of a group's failure: that of a release, or of a service elsewhere that uses its config or secret."""
    for history in _unreplaced(view, part).values():
        if history[-1].revision == part.id and history[-1].state in FAILURES:
            return history[-1]
    if part.cause is None or (service := view.service_named(part.cause.service)) is None:
        return None
    return part if service.stack in affected_stacks(view, part) else None


def _is_in_effect(view: View, failed: Revision) -> bool:
    """Return True if a revision was neither reverted nor replaced. Commits for other stacks don't replace it."""
    if failed.changed is not None:
        later = (row for row in view.revisions.values() if row.source == failed.source and row.created_at >= failed.finished_at)
        reverts = (row for row in later if row.undoes(failed.label) and row.principal == SYSTEM)
        return bool(_unreplaced(view, failed)) and all(set(failed.changed).isdisjoint(row.changed or ()) for row in reverts)
    if failed.source:
        return latest_revision(view, failed.source) == failed
    stacks = [view.stacks.get(name) for name in failed.stacks]
    return bool(stacks) and all(stack is not None and stack.revision == failed.id for stack in stacks)


def _unreplaced(view: View, failed: Revision) -> dict[str, list[Release]]:
    """Return the releases of the stacks that are still as a revision has deployed or removed them."""

    def is_unreplaced(last: Release) -> bool:
        if (stack := view.stacks.get(last.stack)) is None:
            return last.stack not in failed.stacks and last.replaced_at == failed.created_at and failed.source in view.sources
        return last.revision == failed.id and stack.owner.source == failed.source

    histories = release_histories(view, failed.stacks if failed.changed is None else failed.changed)
    return {name: history for name, history in histories.items() if history and is_unreplaced(history[-1])}


def _revert_deployment(view: View, failed: Revision, choose: _Choice) -> RestoreStacks:
    if failed.source and failed.changed is None:
        command = _revert_source(view, failed)
        _blame(view, failed, command.stacks)
        return command
    plan = _plan_revert(view, failed, choose)
    blamed = _blame(view, failed, plan.targets.values())
    if not failed.reverts:
        plan = limit_to_returning(view, failed, plan, blamed)
    failed_stacks = {service.stack for service in blamed}.intersection(failed.changed or ())
    return replace(_revert_stacks(view, failed, plan), failed=tuple(sorted(failed_stacks)), mixtures=plan.mixtures)


def _blame(view: View, failed: Revision, targets: Iterable[StackManifest]) -> list[Service]:
    blamed = blamed_services(view, failed, targets)
    if failed.state is RevisionState.FAILED and not blamed:
        raise Refusal(UNRELATED, "the failure does not come from a change since the last successful revision")
    return blamed


def _plan_revert(view: View, failed: Revision, choose: _Choice) -> RevertPlan:
    """Return each changed stack to what worked before, and remove those that a commit has added. A source's first stacks
    stay, so that their failure can be examined.
    """
    histories = _unreplaced(view, failed)
    targets: dict[Release, StackManifest] = {}
    created = tuple(name for name in _stacks_created_by(view, failed) if name in histories)
    for name, history in sorted(histories.items()):
        target = choose(view, history) if name in view.stacks else history[-1].manifest
        if target is not None and name not in created and (stack := restorable_manifest(view, target, history[-1])):
            targets[restored_release(view, history, stack) or history[-1]] = stack
    earlier = (one for one in view.releases.values() if one.source == failed.source and one.created_at < failed.created_at)
    if not targets and not (created and any(one.has_worked for one in earlier)):
        raise Refusal("revision.gone", _NO_TARGET)
    return RevertPlan(targets, created)


def _revert_stacks(view: View, failed: Revision, plan: RevertPlan) -> RestoreStacks:
    stacks = tuple(plan.targets.values())
    if not failed.source:
        return _command(failed, max(plan.targets, key=lambda release: release.created_at), stacks, ())
    latest = latest_revision(view, failed.source) or failed
    if latest == failed and (restored := _restored_revision(view, failed, stacks, plan.prune)) is not None:
        return _command(failed, restored, stacks, plan.prune)
    subject = f"revert of {', '.join(sorted({*plan.prune, *(stack.name for stack in stacks)}))}"
    command = _command(failed, latest, stacks, plan.prune)
    return replace(command, author="", subject=subject, reverts=latest.reverts, is_partial=True)


def _restored_revision(
    view: View, failed: Revision, stacks: tuple[StackManifest, ...], prune: tuple[str, ...]
) -> Revision | None:
    """Return the earlier commit at which a source can be held as a whole after a revert. There is none if the result is a
    mixture of commits, or if other stacks still wait for the failed one.
    """
    if failed.left or not failed.kind.moves_source:
        return None
    after = dict(zip(failed.stacks, failed.manifests, strict=False)) | {one.name: manifest_of(one).digest for one in stacks}
    digests = {digest for name, digest in after.items() if name not in prune}
    earlier = (
        row for row in reversed(revisions_of(view, failed.source)) if row.label != failed.label and row.kind.moves_source
    )
    return next((row for row in earlier if set(row.manifests) == digests), None)


def _revert_source(view: View, failed: Revision) -> RestoreStacks:
    """Build the revert of a commit from below `RELEASES_LEVEL`, which was judged as a whole."""
    if (good := last_good_revision(view, failed.source)) is None:
        raise Refusal("revision.gone", _NO_TARGET)
    stacks = tuple(row.stack for row in filter(None, map(view.manifests.get, good.manifests)))
    return _command(failed, good, stacks, tuple(name for name in _stacks_created_by(view, failed) if name not in good.stacks))


def _command(
    failed: Revision, target: Revision | Release, stacks: tuple[StackManifest, ...], prune: tuple[str, ...]
) -> RestoreStacks:
    return RestoreStacks(
        label=target.label,
        source=failed.source,
        stacks=stacks,
        principal=SYSTEM,
        prune=prune,
        author=target.author,
        subject=target.subject,
        back_from=failed.label,
    )


def _stacks_created_by(view: View, failed: Revision) -> Iterator[str]:
    """Yield the stacks that a failed commit has added to its source."""
    for stack in filter(None, map(view.stacks.get, failed.stacks if failed.source else ())):
        if stack.owner.source == failed.source and stack.created_at >= failed.created_at:
            yield stack.name


def _emit_event_once(draft: Draft, failed: Revision, why: str) -> None:
    known = any(
        (event.kind, event.subject, event.message) == (FAILED_TO_REVERT, failed.label, why) for event in draft.events.values()
    )
    if not known:
        draft.event(FAILED_TO_REVERT, failed.label, why, revision=failed.id)

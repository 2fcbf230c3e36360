"""Automatic revert of a failed revision to the last converged one (`--on-failure revert`).

Syncing of its git source is then paused (`Source.hold`) until there is a new commit, so the bad commit is not retried. The
revert runs in the engine step after the failure was detected, and is checked again after a leader change; a reverted revision
is no longer the latest, so it is not reverted twice. A revert that fails is not itself reverted.
"""

from __future__ import annotations

from collections.abc import Iterator

from stackd.engine.admit.commands.deploy import deploy_revision
from stackd.engine.admit.inputs import DeployRevision
from stackd.engine.admit.refusal import Refusal
from stackd.engine.outcome.blame import is_to_blame
from stackd.engine.outcome.revisions import FAILURES, last_good_revision, latest_revision
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.manifest import StackManifest
from stackd.engine.state.model import Revision
from stackd.engine.state.values import SYSTEM, RevisionState
from stackd.engine.state.view import View

FAILED_TO_REVERT = "revision.stays"
"""Kind of the event that explains why a failed deployment could not be reverted automatically."""


def revert_failed(draft: Draft, dirty: Dirty) -> None:
    """Redeploy the last successful version for every failed deployment that has automatic revert enabled."""
    for failed in list(_revisions_to_revert(draft)):
        savepoint = draft.savepoint()
        try:
            deploy_revision(draft, dirty, _revert_deployment(draft, failed))
        except Refusal as refusal:
            draft.rollback(savepoint)
            _emit_event_once(draft, failed, refusal.reply.message)


def _revisions_to_revert(view: View) -> Iterator[Revision]:
    for state in FAILURES:
        for revision in view.revisions_in(state):
            if revision.reverts and not revision.back_from and _is_latest(view, revision):
                yield revision


def _is_latest(view: View, revision: Revision) -> bool:
    """Return True if a past deployment (revision) has not been replaced by a newer one."""
    if revision.source:
        return latest_revision(view, revision.source) == revision
    stacks = [view.stacks.get(name) for name in revision.stacks]
    return bool(stacks) and all(stack is not None and stack.revision == revision.id for stack in stacks)


def _revert_deployment(view: View, failed: Revision) -> DeployRevision:
    """Build the command that undoes a failed deployment.

    A GitOps source returns to its last deployment that converged. Manually deployed stacks each return to their own last
    definition that converged.
    """
    stacks: dict[str, StackManifest] = {}
    targets: list[Revision] = []
    for name in ("",) if failed.source else failed.stacks:
        if (good := last_good_revision(view, failed.source, stack=name)) is not None:
            targets.append(good)
            rows = (view.manifests.get(digest) for digest in good.manifests)
            stacks.update((row.stack.name, row.stack) for row in rows if row is not None and name in ("", row.stack.name))
    if not stacks:
        raise Refusal("revision.gone", "no earlier revision was deployed successfully")
    if failed.state is RevisionState.FAILED and not is_to_blame(view, failed, stacks.values()):
        raise Refusal("revision.unrelated", "the failure does not come from a change since the last successful revision")
    target = max(targets, key=lambda one: one.created_at)
    return DeployRevision(
        label=target.label,
        source=failed.source,
        stacks=tuple(stacks[name] for name in sorted(stacks)),
        principal=SYSTEM,
        prune=tuple(_stacks_created_by(view, failed, stacks)),
        author=target.author,
        subject=target.subject,
        back_from=failed.label,
    )


def _stacks_created_by(view: View, failed: Revision, stacks: dict[str, StackManifest]) -> Iterator[str]:
    """Yield the stacks that a failed commit created, which its revert removes. Other stacks that the restored version
    (`stacks`) lacks are left to the user.
    """
    for stack in view.stacks.values():
        is_its_own = bool(failed.source) and stack.owner.source == failed.source
        if is_its_own and stack.name not in stacks and stack.created_at >= failed.created_at:
            yield stack.name


def _emit_event_once(draft: Draft, failed: Revision, why: str) -> None:
    known = any(
        (event.kind, event.subject, event.message) == (FAILED_TO_REVERT, failed.label, why) for event in draft.events.values()
    )
    if not known:
        draft.event(FAILED_TO_REVERT, failed.label, why, revision=failed.id)

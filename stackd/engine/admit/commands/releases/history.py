"""Adds a deployment to the history: its revision, its definitions and the releases of its stacks."""

from __future__ import annotations

from collections.abc import Set

from msgspec.structs import replace

from stackd.base.ids import ManifestDigest, RevisionId
from stackd.engine.admit.commands.releases.records import Outgoing, record_releases, replaces_release
from stackd.engine.admit.commands.sources.lifecycle import approver_of, reverts_on_failure
from stackd.engine.admit.inputs import ApplyStacks, DeployCommit, DeployRevision, RestoreStacks
from stackd.engine.outcome.phases import BUILD, FETCH
from stackd.engine.outcome.revisions import keep_manifests, latest_revision
from stackd.engine.state.draft import Draft
from stackd.engine.state.images.build_history import build_time
from stackd.engine.state.model import Revision, Source
from stackd.engine.state.releases.holds import holds_of
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.sources.stack_groups import split_by_group
from stackd.engine.state.sources.stack_promotion import candidates_of
from stackd.engine.state.values.revision_kind import RevisionKind
from stackd.engine.state.view import View


def existing_revision(view: View, given: DeployRevision) -> RevisionId | None:
    """Return the ID of the revision that already covers a deployment which changed nothing.

    Return None for a new git commit, the rollback of a stack and the file that a service was rolled back to, which get their
    own record even if they change nothing.
    """
    if isinstance(given, RestoreStacks) and given.is_partial and given.is_rollback:
        return None
    if given.source:
        latest = latest_revision(view, given.source)
        return latest.id if latest is not None and latest.label == given.label else None
    if replaces_release(view, given):
        return None
    stacks = (view.stacks.get(stack.name) for stack in given.stacks)
    return next((stack.revision for stack in stacks if stack is not None and stack.revision), RevisionId(""))


def record_revision(
    draft: Draft, given: DeployRevision, revision: Revision, written: Set[str], freed: Set[str], outgoing: Outgoing
) -> None:
    """Store the revision of a deployment that has `written` to some stacks, and `freed` some from their holds."""
    revision = _with_intent(draft, revision, given)
    revision = replace(revision, manifests=_keep_all_manifests(draft, given))
    changed = {*record_releases(draft, given, revision, written, outgoing), *(written & set(given.prune)), *freed}
    if not isinstance(given, DeployCommit):
        changed.update(written if given.source and revision.kind.moves_source else given.stack_names)
    if revision.kind is not RevisionKind.DEPLOYMENT and (source := draft.sources.get(given.source)) is not None:
        revision = _with_other_stacks(draft, source, revision)
    if isinstance(given, DeployCommit) and len(groups := _groups_of(draft, given, changed)) > 1:
        revision = replace(revision, groups=groups)
    if isinstance(given, DeployCommit):
        revision = replace(revision, origins=tuple((stack, commit) for stack, commit in given.origins if stack in changed))
        if build_ns := build_time(draft, given.source, changed):
            revision = replace(revision, phases=(*revision.phases, (BUILD, build_ns)))
    draft.put(replace(revision, changed=tuple(sorted(changed)), reverts_services=_reverts_services(draft, given, changed)))


def _reverts_services(view: View, given: DeployRevision, changed: Set[str]) -> bool:
    """Return True if a deployment has changed a stack that asks to be reverted, and that has an earlier release."""
    if given.is_rollback or (isinstance(given, ApplyStacks) and given.keeps_failure):
        return False
    asking = (stack.name for stack in given.stacks if stack.name in changed and stack.returns_on_failure)
    return any(len(view.stored_releases(name)) > 1 for name in asking)


def _groups_of(view: View, commit: DeployCommit, changed: Set[str]) -> tuple[tuple[str, ...], ...]:
    """Divide the stacks that a commit has changed into the groups in which they were promoted, or have waited."""
    source = view.sources.get(commit.source)
    groups = dict.fromkeys(changed, commit.label) | dict(commit.groups)
    if source is not None and commit.promoted is not None:
        candidates = candidates_of(view, source.name).values()
        groups |= {row.stack + source.suffix: row.group for row in candidates if row.group}
    return split_by_group(groups, changed)


def _with_intent(view: View, revision: Revision, given: DeployRevision) -> Revision:
    """Add what only a restoration or a commit has."""
    if isinstance(given, RestoreStacks):
        return replace(revision, back_from=given.back_from, is_partial=given.is_partial)
    if not isinstance(given, DeployCommit):
        return revision
    return replace(
        revision,
        approved_by=approver_of(view, given),
        left=given.left,
        promotes_stacks=given.promotes_stacks,
        is_hotfix=bool(given.hotfix_by),
        held=given.held,
        drifted=given.drifted,
        concerns=given.concerns,
        reverts=given.reverts or reverts_on_failure(view, given),
        phases=((FETCH, given.fetch_ns),) if given.fetch_ns else (),
    )


def _keep_all_manifests(draft: Draft, given: DeployRevision) -> tuple[ManifestDigest, ...]:
    """Store the new stack definitions of a deployment, and return the digests of all, or none if the new ones don't fit into
    the Raft log entry.
    """
    kept = keep_manifests(draft, given.stacks)
    if not isinstance(given, DeployCommit) or given.all_stacks is None or len(kept) < len(given.stacks):
        return kept
    return tuple((given.all_stacks | dict(zip((stack.name for stack in given.stacks), kept, strict=True))).values())


def _with_other_stacks(view: View, source: Source, rollback: Revision) -> Revision:
    """Add the stacks that a rollback leaves alone, because each revision of a source describes all its stacks."""
    if (latest := latest_revision(view, source.name)) is None:
        return rollback
    names = tuple(name for name in dict.fromkeys((*latest.stacks, *rollback.stacks)) if source_of(view, name) == source.name)
    digests = {name: digest for row in (latest, rollback) for name, digest in zip(row.stacks, row.manifests, strict=False)}
    digests |= {name: one.manifest for name in names if name not in digests for one in view.stored_releases(name)[-1:]}
    is_whole = len(rollback.manifests) == len(rollback.stacks) and all(
        digests.get(name, "") in view.manifests for name in names
    )
    holds = (hold for hold in holds_of(view, source) if not (rollback.kind.moves_source and rollback.undoes(hold.commit)))
    return replace(
        rollback,
        stacks=names,
        manifests=tuple(digests[name] for name in names) if is_whole else (),
        left=() if rollback.kind.moves_source else latest.left,
        held=tuple(hold.stack for hold in holds),
    )

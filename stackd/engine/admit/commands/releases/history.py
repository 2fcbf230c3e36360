"""Adds a deployment to the history. `deploy` calls this module after the stacks are written.

The revision lists all stacks of the deployment, with their manifests. `Revision.changed` names the stacks by which the
deployment is judged, and which a revert undoes. `records` adds the releases of the single stacks.

Two fields name the stacks that differ from the revision's commit: `left` has the stacks whose changes still wait, as for an
approval, and `held` the stacks that were rolled back. A *partial* rollback restores single stacks while their source stays at
its commit. The rollback of a whole source takes the source to another commit (`kind.moves_source`).
"""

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
from stackd.engine.state.sources.stack_groups import divide_groups
from stackd.engine.state.sources.stack_promotion import linked_groups
from stackd.engine.state.values.revision_kind import RevisionKind
from stackd.engine.state.view import View


def existing_revision(view: View, given: DeployRevision) -> RevisionId | None:
    """Return the ID of the revision that covers a deployment which wrote nothing, or None if it needs its own revision."""
    is_partial = isinstance(given, RestoreStacks) and given.is_partial
    if is_partial and given.is_rollback:
        return None
    if given.source:
        latest = latest_revision(view, given.source)
        if latest is None or latest.label != given.label:  # every new commit appears in the history
            return None
        return latest.id
    if replaces_release(view, given):
        return None
    for manifest in given.stacks:
        stack = view.stacks.get(manifest.name)
        if stack is not None and stack.revision:
            return stack.revision
    return RevisionId("")


def record_revision(
    draft: Draft, given: DeployRevision, revision: Revision, written: Set[str], freed: Set[str], outgoing: Outgoing
) -> None:
    """Store a deployment's revision and releases. `written` and `freed` name the stacks with writes and with ended holds."""
    revision = _with_command_fields(draft, revision, given)
    revision = replace(revision, manifests=_keep_all_manifests(draft, given))
    released = record_releases(draft, given, revision, written, outgoing)
    pruned = written & set(given.prune)
    changed = {*released, *pruned, *freed}
    if isinstance(given, DeployCommit):
        revision = _with_change_details(draft, revision, given, changed)
    elif given.source and revision.kind.moves_source:  # the command lists all stacks of the source
        changed.update(written)
    else:  # an `apply` or a partial rollback names its stacks, so all of them count
        changed.update(given.stack_names)
    if len(groups := _groups_of(draft, given, changed)) > 1:
        revision = replace(revision, groups=groups)
    if given.revert_groups is not None:
        independent = tuple(stack for stack, _ in given.revert_groups.chosen if stack in changed or not changed)
        revision = replace(revision, independent=independent)
    if revision.kind is not RevisionKind.DEPLOYMENT:
        source = draft.sources.get(given.source)
        if source is not None:
            revision = _with_other_stacks(draft, source, revision)
    deployed = changed & {*released, *written}  # a stack whose hold merely ends has nothing to revert
    draft.put(replace(revision, changed=tuple(sorted(changed)), reverts_services=_reverts_services(draft, given, deployed)))


def _with_change_details(view: View, revision: Revision, commit: DeployCommit, changed: Set[str]) -> Revision:
    """Add the earlier commits since which a commit's changed stacks have waited, and their build time."""
    revision = replace(revision, origins=tuple((stack, origin) for stack, origin in commit.origins if stack in changed))
    if build_ns := build_time(view, commit.source, changed):
        revision = replace(revision, phases=(*revision.phases, (BUILD, build_ns)))
    return revision


def _reverts_services(view: View, given: DeployRevision, changed: Set[str]) -> bool:
    """Return True if a deployment has changed a stack that uses `revert-unless-data` and has an earlier release."""
    if given.is_rollback:
        return False
    if isinstance(given, ApplyStacks) and given.keeps_failure:  # `apply --on-failure keep`
        return False
    asking = (stack.name for stack in given.stacks if stack.name in changed and stack.returns_on_failure)
    return any(len(view.stored_releases(name)) > 1 for name in asking)


def _groups_of(view: View, given: DeployRevision, changed: Set[str]) -> tuple[tuple[str, ...], ...]:
    """Divide a deployment's changed stacks into the groups that are reverted together.

    A stack that has waited belongs to the push that changed it. A promoted stack keeps the group in which it was promoted.
    """
    earlier: dict[str, str] = {}
    if isinstance(given, DeployCommit):
        earlier.update(given.groups)
        source = view.sources.get(given.source)
        if source is not None and given.promoted is not None:
            earlier |= linked_groups(view, source)
    return divide_groups({stack: earlier.get(stack, given.label) for stack in changed}, given.revert_groups)


def _with_command_fields(view: View, revision: Revision, given: DeployRevision) -> Revision:
    """Copy to a revision the fields that only a `RestoreStacks` or a `DeployCommit` has."""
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
    """Store a deployment's new manifests. Return the digests for all its stacks, or () if the Raft log entry is too full."""
    kept = keep_manifests(draft, given.stacks)
    if len(kept) < len(given.stacks):
        return kept
    if not isinstance(given, DeployCommit) or given.all_stacks is None:
        return kept
    # Admission has left the unchanged stacks out of the commit, and put their digests into `all_stacks`.
    new_digests = {stack.name: digest for stack, digest in zip(given.stacks, kept, strict=True)}
    return tuple((given.all_stacks | new_digests).values())


def _with_other_stacks(view: View, source: Source, rollback: Revision) -> Revision:
    """Add the stacks that a rollback leaves alone, because each revision of a source describes all its stacks."""
    latest = latest_revision(view, source.name)
    if latest is None:
        return rollback
    listed = dict.fromkeys((*latest.stacks, *rollback.stacks))
    names = tuple(name for name in listed if source_of(view, name) == source.name)
    manifests = _manifests_after(view, names, latest, rollback)
    if rollback.kind.moves_source:
        # The source leaves the rejected commit, so no stack waits for that commit or counts as held against it.
        held = tuple(hold.stack for hold in holds_of(view, source) if not rollback.undoes(hold.commit))
        return replace(rollback, stacks=names, manifests=manifests, left=(), held=held)
    held = tuple(hold.stack for hold in holds_of(view, source))
    return replace(rollback, stacks=names, manifests=manifests, left=latest.left, held=held)


def _manifests_after(view: View, names: tuple[str, ...], latest: Revision, rollback: Revision) -> tuple[ManifestDigest, ...]:
    """Return the digest of each named stack's manifest after a rollback, or () unless all the manifests are stored."""
    if len(rollback.manifests) != len(rollback.stacks):
        return ()
    digests = dict(zip(latest.stacks, latest.manifests, strict=False))
    digests.update(zip(rollback.stacks, rollback.manifests, strict=True))
    for name in names:
        if name in digests:
            continue
        if history := view.stored_releases(name):  # a release can outlive the manifests of its revision
            digests[name] = history[-1].manifest
    if any(digests.get(name, "") not in view.manifests for name in names):
        return ()
    return tuple(digests[name] for name in names)

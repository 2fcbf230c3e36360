"""Records the releases that a deployment brings, and those of stacks that an earlier stackd has deployed (design/061)."""

from __future__ import annotations

from collections.abc import Sequence, Set
from typing import NamedTuple

from msgspec.structs import replace

from stackd.engine.admit.inputs import ApplyStacks, DeployCommit, DeployRevision, Mixture, RestoreStacks
from stackd.engine.outcome.revert_extent import Extents
from stackd.engine.outcome.revisions import keep_manifests, latest_revision
from stackd.engine.outcome.served import Judgement, judge_release
from stackd.engine.slots.releases.manifest_retention import entry_has_space
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Revision, Stack
from stackd.engine.state.model.manifest import StackManifest, manifest_of
from stackd.engine.state.model.releases import RELEASES_LEVEL, Release, Served
from stackd.engine.state.releases.definitions import has_definition, has_fallen_back
from stackd.engine.state.releases.history import definition_of, is_reverted_by_settings, release_histories
from stackd.engine.state.releases.holds import end_failure_action_hold
from stackd.engine.state.releases.records import as_replaced, as_return_to, next_release, restored_release
from stackd.engine.state.view import View


class Outgoing(NamedTuple):
    """The facts about a deployment's stacks from before it writes them. `fallen_back` has those that it would retry."""

    fallen_back: set[str]
    judgements: dict[str, Judgement]


def read_outgoing(view: View, given: DeployRevision) -> Outgoing:
    outgoing = Outgoing(set(), {})
    extents = Extents(view)
    for stack in differing_stacks(view, given, set()):
        history = view.stored_releases(stack.name)
        if not history or history[-1].replaced_at or given.leaves(stack.name):
            continue
        if not history[-1].has_worked and has_fallen_back(view, stack):
            outgoing.fallen_back.add(stack.name)
        if (judgement := judge_release(view, history, extents)) is not None:
            outgoing.judgements[stack.name] = judgement
    return outgoing


def _with_served(draft: Draft, release: Release, judgement: Judgement | None) -> Release:
    """Return a release with the record of what has served, and store what that refers to, if the log entry has room."""
    if judgement is None or not draft.supports(Served.needs_level):
        return release
    if judgement.served.manifest not in draft.manifests and not keep_manifests(draft, [judgement.stack]):
        return release
    for row in judgement.specs:
        if row.digest not in draft.specs:
            draft.put(row)
    return replace(release, served=judgement.served)


def record_releases(
    draft: Draft, given: DeployRevision, revision: Revision, written: Set[str], outgoing: Outgoing
) -> list[str]:
    """Add a release to each stack whose definition a deployment has changed or retried, and return their names. `written` has
    the stacks in which it has changed anything, which includes undoing a manual change.
    """
    if not draft.supports(RELEASES_LEVEL):
        return []
    stacks = [stack for stack in differing_stacks(draft, given, written) if not given.leaves(stack.name)]
    created = {stack.name for stack in stacks if draft.former(Stack, stack.name) is None}  # no need to search the revisions
    histories = release_histories(draft, (stack.name for stack in stacks if stack.name not in created))
    histories |= {name: draft.stored_releases(name) for name in created}
    digests = dict(zip(revision.stacks, revision.manifests, strict=False))
    returned = {code.stack: code for code in given.returned_code} if isinstance(given, DeployCommit) else {}
    released = []
    for stack in stacks:
        history = histories[stack.name]
        digest = digests.get(stack.name) or manifest_of(stack).digest
        may_retry = not isinstance(given, DeployCommit) or stack.name in outgoing.fallen_back
        is_written = stack.name in written
        if not history:
            released.append(stack.name)
            if entry_has_space(draft):  # otherwise the revision implies it until the next log entry
                history.append(next_release(draft, history, stack.name, digest, revision))
        elif _ends_revert(draft, given, history) or _is_new(
            draft, history[-1], stack, is_written=is_written, may_retry=may_retry
        ):
            released.append(stack.name)
            end_failure_action_hold(draft, history[-1].source, stack.name)
            history[-1] = _with_served(draft, as_replaced(history[-1], draft.now), outgoing.judgements.get(stack.name))
            added = next_release(draft, history, stack.name, digest, revision)
            added = replace(added, returned_code=returned.get(stack.name))
            history.append(_with_origin(draft, history, added, given.mixture_of(stack.name)))
        elif digest in draft.manifests:
            history[-1] = replace(history[-1], manifest=digest)
        for release in history:
            draft.put(release)
    return released


def _with_origin(view: View, history: Sequence[Release], release: Release, mixture: Mixture | None) -> Release:
    """Let the release that a revert has put together count as a return to the one that it started from."""
    if mixture is None or (origin := restored_release(view, history, mixture.origin)) is None:
        return release
    return replace(as_return_to(release, origin), stayed=tuple(sorted({*origin.stayed, *mixture.stayed})))


def replaces_release(view: View, given: DeployRevision) -> bool:
    """Return True if a deployment that writes nothing ends a release, as the old file does after a rollback."""
    for stack in given.stacks:
        history = view.stored_releases(stack.name)
        if _ends_revert(view, given, history):
            return True
        if history and _is_new(view, history[-1], stack, is_written=False, may_retry=False):
            return True
    return False


def _ends_revert(view: View, given: DeployRevision, history: Sequence[Release]) -> bool:
    """Return True for the first `apply` after a revert that `status` reports. Even the restored file ends that report."""
    return (isinstance(given, ApplyStacks) and is_reverted_by_settings(view, history)) or ends_reinstatement(given, history)


def ends_reinstatement(given: DeployRevision, history: Sequence[Release]) -> bool:
    """Return True if a stack whose revert has failed is deployed anew. All its services may have that definition already."""
    if not history or not history[-1].not_started or given.is_rollback:
        return False
    stack = history[-1].stack
    return not (given.leaves(stack) or (isinstance(given, DeployCommit) and stack in given.held))


def differing_stacks(view: View, given: DeployRevision, also: Set[str]) -> Sequence[StackManifest]:
    """Return the stacks of a deployment. Of a whole source's rollback, which lists them all, return only those that differ
    from its latest revision, and those in `also`.
    """
    is_whole = isinstance(given, RestoreStacks) and given.source and not given.is_partial
    if not is_whole or (latest := latest_revision(view, given.source)) is None:
        return given.stacks
    present = {row.stack.name: row.stack for row in filter(None, map(view.manifests.get, latest.manifests))}
    return [stack for stack in given.stacks if stack.name in also or present.get(stack.name) != stack]


def _is_new(view: View, last: Release, stack: StackManifest, *, is_written: bool, may_retry: bool) -> bool:
    """Return True if deploying `stack` begins a release after `last`. A retry does, and a repair of drift doesn't."""
    if last.replaced_at or (before := view.manifests.get(last.manifest)) is None:
        return is_written
    if before.stack == stack:
        return is_written and may_retry and not last.has_worked
    return is_written or not (_runs(view, before.stack) or definition_of(view, before.stack) == definition_of(view, stack))


def _runs(view: View, stack: StackManifest) -> bool:
    services = ((view.service_named(f"{stack.name}_{one.name}"), one) for one in stack.services)
    return all(row is not None and has_definition(view, row, wanted) for row, wanted in services)


def end_releases(draft: Draft, stack: Stack) -> None:
    """End the last release of a removed stack. Nothing returns to a preview, whose volumes are deleted with it."""
    history = draft.stored_releases(stack.name)
    end_failure_action_hold(draft, stack.owner.source, stack.name)
    if stack.preview is not None:
        _delete(draft, history)
    elif history:
        draft.put(as_replaced(history[-1], draft.now))


def forget_unrelated_releases(draft: Draft, stack: StackManifest, *, is_preview: bool) -> None:
    """Keep a new stack from inheriting the releases, and with them the secrets, of another owner's stack of the same name."""
    history = draft.stored_releases(stack.name)
    if history and (is_preview or history[-1].source != stack.owner.source):
        _delete(draft, history)


def _delete(draft: Draft, releases: Sequence[Release]) -> None:
    for release in releases:
        draft.delete(Release, release.key)

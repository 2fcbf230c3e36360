"""Begins holds at a rollback, enforces them on commits, and ends them by group (design/061)."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.ids import ManifestDigest
from stackd.engine.admit.commands.releases.empty_commits import retried_stacks
from stackd.engine.admit.commands.releases.records import differing_stacks
from stackd.engine.admit.inputs import DeployCommit, RestoreStacks
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Source
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.model.releases import RELEASES_LEVEL, Release, StackHold
from stackd.engine.state.releases.definitions import as_running
from stackd.engine.state.releases.history import current_manifest, current_release, definition_of, release_histories
from stackd.engine.state.releases.holds import hold_of, is_rejected, retrying, unbuilt_definition_of, without_holds
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.values import Hold
from stackd.engine.state.view import View

FAILED_STACKS_MAX = 10
"""Number of failed stacks that a hold names. All holds of a source must fit into one log entry."""


def without_held_stacks(view: View, commit: DeployCommit) -> DeployCommit:
    """Return a commit with what each held stack runs, if anything, in place of its rejected definition or removal."""
    source = view.sources.get(commit.source)
    if source is None or not source.held_stacks:
        return commit
    held = _rejected_stacks(view, source, commit) - returning_stacks(view, commit)
    if not held:
        return commit
    stacks = {stack.name: stack for stack in commit.stacks}
    digests = dict(commit.all_stacks or {})
    for name in sorted(held):
        present = current_manifest(view, name)
        if present is not None and source_of(view, name) == source.name:
            stacks[name] = as_running(view, present)
            digests[name] = ManifestDigest("")
        else:
            stacks.pop(name, None)
            digests.pop(name, None)
    return replace(
        commit,
        stacks=tuple(stacks.values()),
        all_stacks=digests if commit.all_stacks else None,
        prune=tuple(name for name in commit.prune if name not in held),
        ignored_keys=tuple(keys for keys in commit.ignored_keys if keys.stack not in held),
        held=tuple(sorted({*held, *commit.held})),
    )


def _rejected_stacks(view: View, source: Source, commit: DeployCommit) -> set[str]:
    """Return the stacks for which a commit asks for the definition or the removal that was rolled back."""
    defined = {stack.name for stack in commit.stacks if not commit.leaves(stack.name) and is_rejected(view, source, stack)}
    removed = {hold.stack for hold in source.held_stacks if not hold.definition and hold.stack in commit.prune}
    return defined | removed


def returning_stacks(view: View, commit: DeployCommit) -> set[str]:
    """Return the held stacks that a commit frees without changing them: it retries them, or repairs the rest of their group."""
    if (source := view.sources.get(commit.source)) is None:
        return set()
    retried = retried_stacks(view, source, commit.repeats)
    failed = {name for hold in source.held_stacks for name in hold.returns_with}
    if not failed:
        return retried
    unchanged = _rejected_stacks(view, source, commit) - retried
    repaired = {name for name in failed - unchanged if _moves_on(view, source, commit, name)}
    return retried | {hold.stack for hold in source.held_stacks if hold.returns_with and repaired.issuperset(hold.returns_with)}


def _moves_on(view: View, source: Source, commit: DeployCommit, failed: str) -> bool:
    """Return True if a commit ends the failure of a stack, given that no hold keeps its definition out."""
    if _passes_over(view, commit, failed):
        return False
    if hold_of(view, source, failed) is not None or failed not in commit.stack_names:
        return True
    # It had nothing to be reverted to, or a user has freed it.
    present = current_manifest(view, failed)
    if present is None or _has_recovered(view, source, failed):
        return True
    wanted = next((stack for stack in commit.stacks if stack.name == failed), present)
    return definition_of(view, wanted) != definition_of(view, present)


def _has_recovered(view: View, source: Source, failed: str) -> bool:
    """Return True if a stack works with a release that its source has asked for."""
    release = current_release(view, failed)
    return release is not None and release.has_worked and not release.restores and hold_of(view, source, failed) is None


def _passes_over(view: View, commit: DeployCommit, stack: str) -> bool:
    """Return True if a commit does nothing about a stack. Its change or its removal may have to wait."""
    is_unmentioned = stack not in commit.stack_names and stack not in commit.prune
    return commit.leaves(stack) or (is_unmentioned and source_of(view, stack) == commit.source)


def end_holds_of_commit(draft: Draft, commit: DeployCommit) -> set[str]:
    """End the holds that a commit makes obsolete, before its stacks are written. Return the freed stacks that don't wait."""
    if (source := draft.sources.get(commit.source)) is None:
        return set()
    deployed = {hold.stack for hold in source.held_stacks if not _passes_over(draft, commit, hold.stack)}
    draft.put(replace(without_holds(source, deployed | returning_stacks(draft, commit)), hold=None))
    return deployed


def free_recovered_groups(draft: Draft) -> None:
    """Free the stacks that were reverted for a failure which has ended without a commit, and have their source deploy them."""
    if not draft.changed(Release):
        return
    for source in list(draft.sources.values()):
        waiting = (hold for hold in source.held_stacks if hold.returns_with)
        freed = {hold.stack for hold in waiting if all(_has_recovered(draft, source, name) for name in hold.returns_with)}
        if freed:
            draft.put(retrying(source, freed, draft.now))


def hold_restored_stacks(draft: Draft, given: RestoreStacks) -> set[str]:
    """Hold each stack that leaves the definition of its source. Free each that returns to it, and return their names."""
    if (source := draft.sources.get(given.source)) is None:
        return set()
    holds = {hold.stack: hold for hold in source.held_stacks}
    wanted: dict[str, StackManifest | None] = {}
    if draft.supports(RELEASES_LEVEL):
        wanted |= dict.fromkeys(given.prune)
        wanted |= {stack.name: stack for stack in differing_stacks(draft, given, holds.keys())}
    for name, history in release_histories(draft, wanted).items():
        present = current_manifest(draft, name)
        if given.is_rollback and present != wanted[name]:
            hold = StackHold(
                stack=name,
                definition=_definition(draft, present),
                release=history[-1].number if present else 0,
                commit=given.back_from,
                at=draft.now,
                principal=given.principal,
                returns_with=() if name in given.failed else given.failed[:FAILED_STACKS_MAX],
                unbuilt_definition=unbuilt_definition_of(draft, source, present) if present else "",
            )
            holds[name] = _on_top_of(holds.get(name), hold)
        if name in holds and holds[name].definition == _definition(draft, wanted[name]):
            del holds[name]
    freed = {hold.stack for hold in source.held_stacks} - holds.keys()
    draft.put(replace(source, held_stacks=tuple(holds.values()), hold=_pause_after(draft, without_holds(source, freed), given)))
    return freed


def _on_top_of(earlier: StackHold | None, hold: StackHold) -> StackHold:
    """Return the hold after a further rollback. The source still has what the first one rejected."""
    if earlier is None or earlier.fallbacks:
        return hold
    if hold.is_automatic:
        return earlier
    return replace(earlier, principal=hold.principal, returns_with=())


def _pause_after(view: View, source: Source, given: RestoreStacks) -> Hold | None:
    """Return the commit at which a source pauses as a whole, which also keeps out its changes that were still waiting."""
    if given.is_partial:
        return source.hold
    if given.is_rollback:
        return Hold(commit=given.back_from, at=view.now, principal=given.principal)
    return None


def _definition(view: View, stack: StackManifest | None) -> str:
    return definition_of(view, stack) if stack is not None else ""

"""Begins, enforces and ends the holds that keep a source from deploying again what was rolled back (design/061)."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.ids import ManifestDigest
from stackd.engine.admit.commands.releases import differing_stacks
from stackd.engine.admit.inputs import DeployCommit, DeployRevision, RestoreStacks
from stackd.engine.outcome.holds import holds_of, is_rejected
from stackd.engine.state.definitions import as_running
from stackd.engine.state.draft import Draft
from stackd.engine.state.manifest import StackManifest
from stackd.engine.state.model import Source
from stackd.engine.state.ownership import source_of
from stackd.engine.state.release_history import current_release, definition_of, release_histories
from stackd.engine.state.releases import RELEASES_LEVEL, StackHold
from stackd.engine.state.values import Hold
from stackd.engine.state.view import View


def without_held_stacks(view: View, given: DeployCommit) -> DeployCommit:
    """Return a source's commit with what each held stack runs, if anything, in place of its rejected definition or removal."""
    source = view.sources.get(given.source)
    if source is None:
        return given
    held = {stack.name for stack in given.stacks if not given.leaves(stack.name) and is_rejected(view, source, stack)}
    held.update(hold.stack for hold in source.held_stacks if not hold.definition and hold.stack in given.prune)
    if not held:
        return given
    releases = filter(None, (current_release(view, name) for name in sorted(held) if source_of(view, name) == source.name))
    rows = filter(None, (view.manifests.get(release.manifest) for release in releases))
    running = {row.stack.name: as_running(view, row.stack) for row in rows}
    stacks, absent = {stack.name: stack for stack in given.stacks} | running, held - running.keys()
    digests = given.all_stacks and given.all_stacks | dict.fromkeys(running, ManifestDigest(""))
    return replace(
        given,
        stacks=tuple(stack for name, stack in stacks.items() if name not in absent),
        all_stacks=digests and {name: digest for name, digest in digests.items() if name not in absent},
        prune=tuple(name for name in given.prune if name not in held),
        ignored_keys=tuple(one for one in given.ignored_keys if one.stack not in held),
        held=tuple(sorted({*held, *given.held})),
    )


def update_holds(draft: Draft, given: DeployCommit | RestoreStacks) -> set[str]:
    """Begin and end the holds of a deployment's source, before its stacks are written. Return the stacks that are freed."""
    if (source := draft.sources.get(given.source)) is None:
        return set()
    if isinstance(given, DeployCommit):
        holds = [hold for hold in source.held_stacks if _outlasts(draft, hold, given)]
    else:
        holds = _after_rollback(draft, source, given) if draft.level >= RELEASES_LEVEL else []
    ended = set(source.held_stacks).difference(holds)
    pause = None
    if isinstance(given, RestoreStacks) and given.back_from:
        pause = Hold(commit=given.back_from, at=draft.now, principal=given.principal)
    if isinstance(given, RestoreStacks) and given.is_partial:
        pause = source.hold if source.hold and all(hold.commit != source.hold.commit for hold in ended) else None
    draft.put(replace(source, hold=pause, held_stacks=tuple(holds)))
    return {hold.stack for hold in ended}


def _outlasts(view: View, hold: StackHold, commit: DeployRevision) -> bool:
    """Return True if a commit does nothing about a held stack. Its change or its removal may have to wait."""
    is_unmentioned = hold.stack not in commit.stack_names and hold.stack not in commit.prune
    return commit.leaves(hold.stack) or (is_unmentioned and source_of(view, hold.stack) == commit.source)


def _after_rollback(view: View, source: Source, given: RestoreStacks) -> list[StackHold]:
    """Hold each stack that leaves the definition of its source, and free each that returns to it."""
    holds = {hold.stack: hold for hold in source.held_stacks}
    stacks = differing_stacks(view, given, {hold.stack for hold in holds_of(view, source)})
    wanted: dict[str, StackManifest | None] = {**dict.fromkeys(given.prune), **{stack.name: stack for stack in stacks}}
    for name, history in release_histories(view, wanted).items():
        row = view.manifests.get(history[-1].manifest) if history and name in view.stacks else None
        present = row.stack if row is not None else None
        if given.back_from and name not in holds and present != wanted[name]:
            holds[name] = StackHold(
                stack=name,
                definition=_definition(view, present),
                release=history[-1].number if present else 0,
                commit=given.back_from,
                at=view.now,
                principal=given.principal,
            )
        if name in holds and holds[name].definition == _definition(view, wanted[name]):
            del holds[name]
    return list(holds.values())


def _definition(view: View, stack: StackManifest | None) -> str:
    return definition_of(view, stack) if stack is not None else ""


def resumed(source: Source) -> Source:
    """Return a source after `source resume`, which ends the first that it has of a suspension, the hold of a commit, and the
    holds of single stacks.
    """
    if source.suspension is not None:
        return replace(source, suspension=None)
    return without_hold_of(source, source.hold.commit) if source.hold is not None else replace(source, held_stacks=())


def without_hold_of(source: Source, commit: str) -> Source:
    """Return a source that may deploy `commit` again, if that is what it holds. Other rollbacks of its stacks still hold."""
    if source.hold is None or source.hold.commit != commit:
        return source
    return replace(source, hold=None, held_stacks=tuple(hold for hold in source.held_stacks if hold.commit != commit))

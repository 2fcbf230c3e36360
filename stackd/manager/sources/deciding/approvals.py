"""Pure functions that split a git commit into the stacks to deploy now and those that wait (see `gates`).

A waiting stack is included in the deployment in its previous version. Each recorded deployment thus covers all stacks of its
repository and can be rolled back to.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from random import Random
from typing import NamedTuple

from msgspec.structs import replace

from stackd.engine.admit.commands.releases.holds import without_held_stacks
from stackd.engine.admit.commit_effects import changed_stacks
from stackd.engine.admit.inputs import DeployCommit, StageContent
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.releases.definitions import as_running
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.store import Tables
from stackd.engine.state.values import Wait
from stackd.engine.state.view import View
from stackd.manager.deploy.removals import Removals
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.sources.deciding.gates import Gates, GateVerdict
from stackd.manager.sources.deciding.pending_changes import REMOVED


class DeployablePart(NamedTuple):
    """The part of a git commit to deploy now: stacks to deploy and names of stacks to remove. `waits` lists the deferred
    changes.
    """

    stacks: tuple[StackManifest, ...]
    prune: tuple[str, ...]
    waits: tuple[Wait, ...] = ()


def deployable_part(
    view: Tables, whole: DeployCommit, prepared: PreparedStacks, gates: Gates, removals: Removals
) -> tuple[DeployablePart | None, GateVerdict]:
    """Return the part of the commit `whole` that may be deployed now, if any, and what the rest waits for.
    A stack waits if deploying it would change it, whether or not its file has changed.
    """
    source, label, wanted = whole.source, whole.label, DeployablePart(whole.stacks, whole.prune)
    if not gates.may_defer:
        return wanted, GateVerdict()

    def new_content() -> StageContent:
        specs = tuple(row for row in prepared.specs if row.digest not in view.specs)
        return StageContent(specs=specs, blobs=tuple(row for row in prepared.blobs if row.digest not in view.blobs))

    changed = changed_stacks(view, whole, new_content, gates.is_gated, Random(label))
    verdict = gates.judge(whole, prepared, changed)
    waits = (*verdict.waits, *_waits_for_new_stacks(removals, verdict.waits))
    verdict = verdict._replace(waits=waits)
    waiting = {wait.stack for wait in waits}
    if not waits:
        return wanted, verdict
    latest, current = latest_revision(view, source), deployed_manifests(view, source)
    owned = {name for name in waiting if source_of(view, name) == source}
    is_known = owned <= current.keys()  # manifests may be missing if they did not fit an entry
    # A commit that waits for an image, a promotion or a stack is tried often, which must not touch its other stacks each time.
    is_tried_often = any(wait.image or wait.trial or wait.other for wait in waits)
    is_repeated = latest is not None and latest.label == label and not is_tried_often
    has_effect = waiting != changed or is_repeated or bool(_freed_stacks(view, whole) - waiting)
    if latest is not None and latest.label != label and gates.are_bystanders(waiting):
        has_effect = True  # the commit gets a revision, and with that a result of its own
    if not (is_known and has_effect):
        return None, verdict
    prune = tuple(name for name in wanted.prune if name not in waiting)
    return DeployablePart(_merge(view, wanted.stacks, current, waiting), prune, waits), verdict


def _waits_for_new_stacks(removals: Removals, waits: Sequence[Wait]) -> Iterator[Wait]:
    """Make the removals that a refused stack has held back wait at its gate, now that it is corrected."""
    gates = {wait.stack: wait for wait in waits}
    for old in removals.prune:
        awaited = [gates[new.stack] for new in removals.refused if old in new.removals and new.stack in gates]
        if awaited and old not in gates and old not in removals.approved:
            yield replace(awaited[0], stack=old, definition=REMOVED)


def _freed_stacks(view: View, commit: DeployCommit) -> set[str]:
    """Return the held stacks whose holds a commit ends. It may change nothing in them, as after a `git revert`."""
    source = view.sources.get(commit.source)
    if source is None or not source.held_stacks:
        return set()
    held = {hold.stack for hold in source.held_stacks}.intersection(commit.stack_names)
    return held.difference(without_held_stacks(view, commit).held)


def deployed_manifests(view: View, source: str) -> dict[str, StackManifest]:
    """Return the stacks that a source owns, as its latest revision deployed them."""
    latest = latest_revision(view, source)
    owned = {stack.name for stack in view.stacks.values() if stack.owner.source == source}
    rows = (view.manifests.get(digest) for digest in (latest.manifests if latest is not None else ()))
    return {row.stack.name: row.stack for row in rows if row is not None and row.stack.name in owned}


def differing_stacks(view: View, command: DeployCommit, changed: PreparedStacks) -> set[str]:
    """Return the stacks to which a command gives another definition. A held stack counts only if it is among the `changed`."""
    deployed = deployed_manifests(view, command.source)
    differing = {stack.name for stack in command.stacks if deployed.get(stack.name) != stack}
    if (source := view.sources.get(command.source)) is not None:
        differing -= {hold.stack for hold in source.held_stacks} - {stack.name for stack in changed.manifests}
    return differing.difference(command.left)


def _merge(
    view: View, wanted: Iterable[StackManifest], current: Mapping[str, StackManifest], waiting: set[str]
) -> tuple[StackManifest, ...]:
    """Return the stacks to deploy. A stack that waits for approval or a deploy window keeps its current version, or is omitted
    if it is new.
    """
    new = {one.name: one for one in wanted if one.name not in waiting}
    kept = {name: as_running(view, current[name]) for name in waiting if name in current}
    return tuple(stack for _, stack in sorted((new | kept).items()))

"""Decides which stacks that are gone from a source are pruned, and which removals need approval. No I/O.

Pruning follows the safety rules in docs/guides/deploy-from-git.md. Nothing is removed if a stack file could not be loaded.
Approval is required if no stacks are left in the repository, if the configured location changed, or if more than half of its
stacks (and more than one) would be removed. `.stackd.yaml` may require approval in more cases. A removal also waits while a
new stack of the same commit is refused. Volumes are never removed. The newest version of the files wins: it does not wait for
an older rollout to finish.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass

from stackd.base.errors import Position, Problem
from stackd.engine.state.values.pending_changes import RefusedStack, explain_held_removals
from stackd.gitops.layout.candidates import NEEDS_INCLUDE, derived_name
from stackd.gitops.layout.end_to_end import FOR_END_TO_END_TESTS
from stackd.gitops.layout.environments import OTHER_ENVIRONMENT
from stackd.gitops.settings.file import SETTINGS_FILE
from stackd.gitops.snapshot import SourceSnapshot


@dataclass(frozen=True, slots=True)
class Removals:
    """The stacks to `prune`, and those whose removal is `held` until a user approves it, with the `reason`.

    `approved` has the removals that a user has approved, and `refused` the new stacks that the others may have to wait for.
    """

    prune: tuple[str, ...] = ()
    held: tuple[str, ...] = ()
    reason: str = ""
    approved: frozenset[str] = frozenset()
    refused: tuple[RefusedStack, ...] = ()

    @property
    def behind_refusals(self) -> set[str]:
        """Return the held removals that wait for a new stack."""
        return {old for new in self.refused for old in new.removals if old in self.held}


def hidden_stacks(owned: Mapping[str, str], snapshot: SourceSnapshot) -> dict[str, Problem]:
    """Return an error for each deployed stack that is missing from the GitOps source although it was not deleted: its directory
    could not be scanned, or its file no longer counts as a stack file.
    """
    missing = owned.keys() - snapshot.stack_names() - snapshot.kept_stacks(owned)
    loaded = set(snapshot.stack_files.values())
    problems = {}
    for name in sorted(missing):
        file = owned[name]
        if path := next((path for path in snapshot.unseen if file.startswith(f"{path}/")), ""):
            message, hint = (
                f'cannot read the stack "{name}": {path} {snapshot.unseen[path]}',
                "commit the directory itself instead of a submodule or symlink",
            )
            problems[name] = Problem("source.stack.hidden", message, Position(path), f"{hint}, {_OR_REMOVE}")
        elif file not in loaded and (path := _unrecognized_file(name, file, snapshot)):
            reason = snapshot.skipped.get(path, "is not a stack file")
            message = f'the file of the stack "{name}" is no longer recognized: {path} {reason}'
            hint = f"correct the file or list it under include in {SETTINGS_FILE}, {_OR_REMOVE}"
            problems[name] = Problem("source.stack.unrecognized", message, Position(path), hint)
    return problems


_OR_REMOVE = "or remove the stack with `stackd sync --approve-prune`"


def _unrecognized_file(name: str, file: str, snapshot: SourceSnapshot) -> str:
    """Return the stack's `file` if it still exists, or the unrecognized name that it seems to have got, or ""."""
    if snapshot.skipped.get(file, "").startswith(OTHER_ENVIRONMENT):
        return ""
    if file in snapshot.paths or file in snapshot.skipped:
        return file
    unlisted = (path for path, reason in snapshot.skipped.items() if reason in (NEEDS_INCLUDE, FOR_END_TO_END_TESTS))
    folder = posixpath.dirname(file)
    return next(
        (path for path in unlisted if derived_name(path, "") == name or (folder and posixpath.dirname(path) == folder)), ""
    )


def move_warning(stack: str, source: str) -> Problem:
    message = f"the stack {stack} has moved to source {source}, and keeps running as it is"
    return Problem("source.stack.moved", message, hint=f"run `stackd sync {source} --adopt`", severity="warning")


def choose_removals(
    owned: Mapping[str, str], snapshot: SourceSnapshot, *, approved: Set[str] = frozenset(), has_moved: bool = False
) -> Removals:
    """Decide which of the stacks that `snapshot` lacks may be removed. A user has `approved` the removal of some.

    `owned` maps the source's deployed stacks to their files. `has_moved` means that its location has changed since.
    """
    if snapshot.problems:
        return Removals()
    settings = snapshot.settings
    staying = snapshot.stack_names() | snapshot.kept_stacks(owned)
    removed = sorted(owned.keys() - staying)
    held = [name for name in removed if name not in approved]
    if unknown := [stack for stack in snapshot.broken if stack.is_guess and stack.file not in owned.values()]:
        reason = f"{unknown[0].file} can't be parsed and may define the missing stacks"
    elif not (reason := reason_to_hold(len(removed), len(owned), len(staying), has_moved, settings.prune_limit)):
        held = [name for name in held if not settings.rules_for(name, owned[name]).prunes]
        reason = "the source's settings require approval to prune"
    prune = tuple(sorted(set(removed).difference(held)))
    return Removals(prune, tuple(held), reason if held else "", frozenset(approved))


def with_refused_stacks(
    removals: Removals, earlier: Iterable[RefusedStack], owned: Mapping[str, str], snapshot: SourceSnapshot
) -> Removals:
    """Hold back the removals that wait for a skipped new stack. `earlier` has those that the last poll has stored."""
    kept = snapshot.kept_stacks(owned)  # the file of a stack may now define a refused one
    gone = sorted({*removals.prune, *removals.held} - kept)
    skipped = {stack.name for stack in snapshot.broken if stack.name not in owned and stack.file not in owned.values()}
    undeployed = (skipped | snapshot.stack_names()) - owned.keys()
    known = {new.stack: new.removals for new in earlier if new.stack in undeployed}
    refused = [RefusedStack(stack=name, removals=tuple(old for old in gone if old in known[name])) for name in known]
    if snapshot.without_grace is None:  # or else the removals that go with a new file are still to come
        unclaimed = tuple(old for old in gone if not any(old in new.removals for new in refused))
        refused += [RefusedStack(stack=name, removals=unclaimed) for name in sorted(skipped - known.keys())]

    awaited = [new for new in refused if new.stack in skipped]
    waiting = {old for new in awaited for old in new.removals} - removals.approved
    held = tuple(old for old in gone if old in waiting or old in removals.held)
    prune = tuple(old for old in gone if old not in held)
    reasons = filter(None, (removals.reason, explain_held_removals(awaited, waiting)))
    return Removals(prune, held, "; ".join(reasons), removals.approved, tuple(refused))


def reason_to_hold(removed: int, before: int, now: int, has_moved: bool, limit: int | None = None) -> str:
    """Return the reason why a GitOps sync needs a user's approval to remove `removed` of `before` stacks, or "" if it does not.

    `now` is the number of stacks in the repository, and `has_moved` means that its configured location has changed. `limit` is
    the maximum number of stacks to prune at once. None means half of them.
    """
    if removed and has_moved:
        return "the source's location, environment or suffix has changed"
    if removed and not now:
        return "the source no longer contains any stacks"
    if limit is not None:
        return f"{removed} stacks were removed from the source, but prune_limit is {limit}" if removed > limit else ""
    if removed > 1 and 2 * removed > before:
        return f"{removed} of {before} stacks were removed from the source at once"
    return ""

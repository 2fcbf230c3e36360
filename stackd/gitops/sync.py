"""What a source's state asks for: which stacks to deploy, which to remove, which removals to hold back. Pure.

The safety rules of pruning (docs/sources.md): nothing is removed on account of a snapshot that isn't whole, nothing when a
source suddenly holds no stack at all or leads to another place than before, and not more than half of a source's stacks (and
more than one) unless somebody approves. The source's settings may hold back more. Volumes are never removed. The newest
snapshot wins: an unfinished rollout of an older one is no reason to wait."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from stackd.base.errors import Position, Problem
from stackd.gitops.snapshot import SourceSnapshot


@dataclass(frozen=True, slots=True)
class SyncDecision:
    """`deploy` is False where there is nothing to propose. `held` are the stacks whose removal waits for an approval;
    `reason` says why, in words for a person."""

    deploy: bool
    prune: tuple[str, ...] = ()
    held: tuple[str, ...] = ()
    reason: str = ""


def hidden_stacks(owned: Mapping[str, str], snapshot: SourceSnapshot) -> tuple[Problem, ...]:
    """The stacks that `snapshot` lacks, and whose files (`owned` has each by name) may still be there, but can't be seen."""
    return tuple(
        Problem(
            "source.stack.hidden",
            f'{place} {why}, and the stack "{name}" came from there',
            position=Position(place),
            hint="commit the folder itself, or remove the stack with `stackd sync --approve-prune`",
        )
        for name, file in sorted(owned.items())
        for place, why in snapshot.unseen.items()
        if name not in snapshot.stack_names() and file.startswith(f"{place}/")
    )


def decide(
    owned: Mapping[str, str], snapshot: SourceSnapshot, *, approve_prune: bool = False, has_moved: bool = False
) -> SyncDecision:
    """What to propose when the source owns the stacks `owned` (with their files) in the cluster and looks like `snapshot`.
    `has_moved`: the stacks came from another place."""
    if snapshot.problems:
        return SyncDecision(deploy=False)
    settings, now = snapshot.settings, snapshot.stack_names()
    gone = tuple(sorted(owned.keys() - now))
    if approve_prune:
        return SyncDecision(deploy=bool(now or gone), prune=gone)
    if reason := reason_to_hold(len(gone), len(owned), len(now), has_moved, settings.prune_limit):
        return SyncDecision(deploy=bool(now), held=gone, reason=reason)
    held = tuple(name for name in gone if not settings.of(name, owned[name]).prunes)
    prune = tuple(name for name in gone if name not in held)
    reason = "the source's settings have somebody approve that" if held else ""
    return SyncDecision(deploy=bool(now or prune), prune=prune, held=held, reason=reason)


def reason_to_hold(gone: int, before: int, now: int, has_moved: bool, limit: int | None = None) -> str:
    """Why somebody should approve first that `gone` of `before` stacks go; "" if there is no reason to ask. `limit` is how many
    may go at once, None: half of them."""
    if gone and has_moved:
        return "the source leads to another place than before"
    if gone and not now:
        return "the source suddenly holds no stack at all"
    if limit is not None:
        return f"the source has lost {gone} stacks, and its settings let {limit} go at once" if gone > limit else ""
    if gone > 1 and 2 * gone > before:
        return f"the source has lost {gone} of {before} stacks at once"
    return ""

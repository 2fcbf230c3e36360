"""Decides which stacks of a GitOps repository or directory to deploy, which to prune, and which removals need approval. Does no
I/O.

Pruning follows the safety rules in docs/sources.md. Nothing is removed if a stack file could not be loaded. Approval is
required if no stacks are left in the repository, if the configured location changed, or if more than half of its stacks (and
more than one) would be removed. `.stackd.yaml` may require approval in more cases. Volumes are never removed. The newest
version of the files wins: it does not wait for an older rollout to finish.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from stackd.base.errors import Position, Problem
from stackd.gitops.snapshot import SourceSnapshot


@dataclass(frozen=True, slots=True)
class SyncDecision:
    """The actions to take after reading a GitOps repository or directory. `deploy` is False if there is nothing to submit to
    the cluster, and `prune` lists the stacks to remove.

    `held` lists the stacks whose removal needs approval, and `reason` explains why to the user.
    """

    deploy: bool
    prune: tuple[str, ...] = ()
    held: tuple[str, ...] = ()
    reason: str = ""


def hidden_stacks(owned: Mapping[str, str], snapshot: SourceSnapshot) -> tuple[Problem, ...]:
    """Return an error for each deployed stack that is missing from the GitOps source only because its directory could not be
    scanned.
    """
    return tuple(
        Problem(
            "source.stack.hidden",
            f'cannot read the stack "{name}": {path} {why}',
            position=Position(path),
            hint="commit the directory itself, or remove the stack with `stackd sync --approve-prune`",
        )
        for name, file in sorted(owned.items())
        for path, why in snapshot.unseen.items()
        if name not in snapshot.stack_names() and file.startswith(f"{path}/")
    )


def decide(
    owned: Mapping[str, str], snapshot: SourceSnapshot, *, approve_prune: bool = False, has_moved: bool = False
) -> SyncDecision:
    """Decide whether to deploy the stacks just read from a repository or directory (`snapshot`), and which of the stacks that
    are gone from it may be removed.

    `owned` maps the stacks deployed from it earlier to their files. `has_moved` means that its configured location has changed
    since.
    """
    if snapshot.problems:
        return SyncDecision(deploy=False)
    settings, now = snapshot.settings, snapshot.stack_names()
    removed = tuple(sorted(owned.keys() - now))
    if approve_prune:
        return SyncDecision(deploy=bool(now or removed), prune=removed)
    if reason := reason_to_hold(len(removed), len(owned), len(now), has_moved, settings.prune_limit):
        return SyncDecision(deploy=bool(now), held=removed, reason=reason)
    held = tuple(name for name in removed if not settings.rules_for(name, owned[name]).prunes)
    prune = tuple(name for name in removed if name not in held)
    reason = "the source's settings require approval to prune" if held else ""
    return SyncDecision(deploy=bool(now or prune), prune=prune, held=held, reason=reason)


def reason_to_hold(removed: int, before: int, now: int, has_moved: bool, limit: int | None = None) -> str:
    """Return the reason why a GitOps sync needs a user's approval to remove `removed` of `before` stacks, or "" if it does not.

    `now` is the number of stacks in the repository, and `has_moved` means that its configured location has changed. `limit` is
    the maximum number of stacks to prune at once. None means half of them.
    """
    if removed and has_moved:
        return "the source's location has changed"
    if removed and not now:
        return "the source no longer contains any stacks"
    if limit is not None:
        return f"{removed} stacks were removed from the source, but prune_limit is {limit}" if removed > limit else ""
    if removed > 1 and 2 * removed > before:
        return f"{removed} of {before} stacks were removed from the source at once"
    return ""

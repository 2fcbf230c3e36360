"""Records the git commit from whose checkout `stackd apply` has deployed a stack. `deploy.apply_stacks` is the caller.

An `apply` from an outdated checkout undoes newer changes, so it is refused. If a user allows it, or only the dates suggest it,
`AppliedCommit.replaced` records it for the notice `older-commit`. The stack also stores its commit's ancestors, because an
outdated checkout may not know the newer commit.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from msgspec.structs import replace

from stackd.base.errors import OUTDATED
from stackd.base.ids import COMMIT_DIGITS
from stackd.engine.admit.inputs import ApplyStacks, Violation
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Stack
from stackd.engine.state.releases.records import content_of
from stackd.engine.state.values.notices import ANCESTORS_KEPT, AppliedCommit

_ID = re.compile(f"[0-9a-f]{{{COMMIT_DIGITS}}}")


def record_applied_commits(draft: Draft, given: ApplyStacks, before: Mapping[str, Stack | None]) -> None:
    """Store the commits of an `apply` that was just written. `before` has the earlier `Stack` records. Raises Refusal."""
    commits = dict(given.commits)
    for name, former in before.items():
        stack = draft.stacks.get(name)
        commit = commits.get(name)
        if stack is None or commit is None:
            continue
        if not all(map(_ID.fullmatch, (commit.id, *commit.ancestors))):
            raise Refusal("apply.refused", f"cannot apply {name}: the ID of its commit or of an ancestor is invalid")
        commit = replace(commit, ancestors=commit.ancestors[:ANCESTORS_KEPT], replaced="")
        if former is not None and former.applied_commit is not None:
            has_changed = stack.revision != former.revision and _has_new_content(draft, stack)
            is_refusable = has_changed and stack.preview is None and not given.allows_older_commit
            if is_refusable and commit.is_ancestor_of(former.applied_commit):
                violation = outdated_violation(name, commit, former.applied_commit)
                raise Refusal(violation.code, violation.message, violation.hint, (violation,))
            commit = _commit_to_store(former.applied_commit, commit, has_changed=has_changed)
        draft.put(replace(stack, applied_commit=commit))


def outdated_violation(stack: str, commit: AppliedCommit, deployed: AppliedCommit) -> Violation:
    return Violation(
        code=OUTDATED,
        message=f"{stack} runs the commit {deployed.id}, and would go back to its ancestor {commit.id}",
        hint=f"to undo a release, run `stackd rollback {stack}`; or to deploy the older commit, add `--allow-older-commit` to "
        "`stackd apply`, or set STACKD_ALLOW_OLDER_COMMIT=1",
        stack=stack,
        key="",
    )


def _has_new_content(draft: Draft, stack: Stack) -> bool:
    """Return True if a stack's last revision has changed the stack's definition.

    The path of the applied file doesn't count, so applying the same files from another directory is no change.
    """
    releases = draft.stored_releases(stack.name)
    if len(releases) < 2 or releases[-1].revision != stack.revision:
        return False  # there is no previous release to compare with, or the revision has added no release
    return content_of(draft, releases[-1].manifest) != content_of(draft, releases[-2].manifest)


def _commit_to_store(stored: AppliedCommit, commit: AppliedCommit, *, has_changed: bool) -> AppliedCommit:
    """Return the record that a stack keeps when `commit` is applied. `stored` is from the previous `apply`."""
    if commit.precedes(stored):  # `commit` is older in git history, although it is applied later
        if not has_changed:  # the outdated checkout has undone nothing
            return stored
        return replace(commit, replaced=stored.id)
    if commit.id == stored.id and not has_changed:
        return stored  # repeating an `apply` keeps `replaced`, and thus any `older-commit` notice
    if stored.id in (commit.id, *commit.ancestors):
        # A shallow clone knows only the commit's parents, so keep the ancestors that are already known.
        ancestors = tuple(dict.fromkeys((*commit.ancestors, *stored.ancestors)))
        return replace(commit, ancestors=ancestors[:ANCESTORS_KEPT])
    return commit

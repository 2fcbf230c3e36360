"""Merges two refs in a bare git mirror, to preview a pull request. Nothing is pushed, and no commit is made.

A branch that is behind its target lacks the target's newer stacks, so its own tree would read as their removal.
"""

from __future__ import annotations

from typing import NamedTuple

from stackd.base.errors import Refused, StackdError
from stackd.gitops.git.command import printable
from stackd.gitops.git.mirror import TIP, Commit, GitMirror, git_version

MERGE_DEPTHS = (20, 200, 2000)
"""Numbers of commits to fetch of both refs, tried in order until they include a common ancestor."""

MERGE_GIT_VERSION = (2, 38)
"""The first git with `merge-tree --write-tree`."""

MAX_CONFLICTS_LISTED = 5

_HEAD = "refs/stackd/head"


class Merge(NamedTuple):
    """The result of merging the commit `head` into `base`. `tree` names the merged files for `git ls-tree`."""

    base: Commit
    head: Commit
    tree: str


class MergingMirror(GitMirror):
    """A git mirror that can also merge two refs of its remote."""

    async def merge(self, base_ref: str, head_ref: str, expected: str) -> Merge:
        """Fetch both refs and merge `head_ref` into `base_ref`. `expected` is as for `fetch`.

        Raises Refused `plan.conflict` or `plan.unrelated`, or StackdError `source.git.*`.
        """
        for depth in MERGE_DEPTHS:
            await self.fetch_refs({TIP: base_ref, _HEAD: head_ref}, expected, depth)
            if ancestor := (await self._query("merge-base", TIP, _HEAD)).strip():
                break
        else:
            message = f"cannot merge {head_ref}: it shares none of the last {MERGE_DEPTHS[-1]} commits with {base_ref}"
            raise Refused("plan.unrelated", message, hint="rebase the branch")
        base, head = await self.commit_at(TIP), await self.commit_at(_HEAD)
        if ancestor in (base.id, head.id):
            return Merge(base, head, head.id if ancestor == base.id else base.id)
        if git_version(await self._query("--version")) < MERGE_GIT_VERSION:
            message = f"cannot merge {head_ref}, which is behind {base_ref}: git on this host is older than 2.38"
            raise StackdError("source.git.old", message, hint="rebase the branch, or upgrade git")
        output = await self._query("merge-tree", "--write-tree", "--name-only", "--no-messages", "-z", base.id, head.id)
        tree, *conflicts = output.rstrip("\0").split("\0")
        if conflicts or not tree:
            files = printable(", ".join(conflicts[:MAX_CONFLICTS_LISTED]))
            message = f"cannot merge {head_ref} into {base_ref}: conflicts in {files}"
            raise Refused("plan.conflict", message, hint="resolve the conflicts in the branch")
        return Merge(base, head, tree)

    async def _query(self, *arguments: str) -> str:
        """Run a git command for which exit status 1 means "no" rather than an error, and return its output."""
        output = await self._git.run(*arguments, options=self._git_dir_options(), success=(0, 1))
        return output.decode(errors="replace")

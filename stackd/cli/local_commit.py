"""Reads a commit from a local git repository, whatever its working tree has."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from stackd.base.errors import NotFound
from stackd.cli.local_repository import git_lines
from stackd.gitops.git.mirror import TREE_OPTIONS, BlobReader, parse_tree
from stackd.gitops.trees.git_tree import GitTree


def has_commit(top: Path, commit: str) -> bool:
    """Return True if the repository at `top` has a commit."""
    return git_lines(top, "cat-file", "-t", "--end-of-options", commit) == ["commit"]


@contextmanager
def open_commit(top: Path, commit: str) -> Iterator[tuple[GitTree, BlobReader]]:
    """Yield the files of a commit and their reader. A commit that another user has pushed is fetched. Raises NotFound."""
    if not has_commit(top, commit):
        git_lines(top, "fetch", "--quiet", "--no-tags", "--no-write-fetch-head", "--end-of-options", "origin", commit)
    if not has_commit(top, commit):
        message = f"cannot build commit {commit[:12]}: the repository in {top} doesn't have it"
        raise NotFound("build.commit.missing", message, hint="run the command in a checkout of the source, after `git fetch`")
    git = ["git", "-C", str(top), "--no-replace-objects"]
    listing = subprocess.run(
        [*git, "ls-tree", *TREE_OPTIONS, commit], stdin=subprocess.DEVNULL, capture_output=True, check=False
    )
    if listing.returncode:
        message = f"cannot read commit {commit[:12]}: {' '.join(listing.stderr.decode(errors='replace').split())}"
        raise NotFound("build.commit.missing", message, hint="run `git fsck`")
    with subprocess.Popen([*git, "cat-file", "--batch"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            blobs = BlobReader(process)
            yield GitTree(parse_tree(listing.stdout), blobs), blobs
        finally:
            process.kill()

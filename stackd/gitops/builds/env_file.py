"""Adds the file of `x-stackd.build_env_file` to the commit that a build reads (design/builds). Does no I/O of its own."""

from __future__ import annotations

import posixpath

from stackd.base.errors import StackdError
from stackd.gitops.builds.docker_ignore import IGNORE_FILE, ignore_patterns, is_ignored
from stackd.gitops.git.mirror import FILES
from stackd.gitops.trees.git_tree import GitTree
from stackd.spec.builds.recipe import EnvFile
from stackd.spec.env.encrypted import is_encrypted


def check_place(tree: GitTree, context: str, env_file: EnvFile) -> None:
    """Raise StackdError unless the file can be written into a directory of the context."""
    path = posixpath.join(context, env_file.path)
    hint = "correct x-stackd.build_env_file, which starts at the build's context"
    if tree.below(path):
        raise StackdError("build.context.missing", f'the env file "{path}" is a directory of the commit', hint=hint)
    if not tree.below(posixpath.dirname(path)):
        raise StackdError("build.context.missing", f'the commit has no directory for the env file "{path}"', hint=hint)


def with_env_file(tree: GitTree, context: str, dockerfile: str, env_file: EnvFile | None) -> GitTree:
    """Return a whole commit's tree with a build's env file, which its ignore files then let through. Raises StackdError."""
    if env_file is None:
        return tree
    ignore_files = (dockerfile + IGNORE_FILE, posixpath.join(context, IGNORE_FILE))
    path = posixpath.join(context, env_file.path)
    committed = b""
    if not is_ignored(env_file.path, ignore_patterns(tree, ignore_files)):
        committed = _plain_lines(tree, path)
    files = {path: committed + env_file.text.encode()}
    for ignore_file in ignore_files:
        if ignore_patterns(tree, (ignore_file,)):
            files[ignore_file] = tree.files("").text(ignore_file) + f"\n!{env_file.path}\n".encode()
    return tree.with_files(files)


def _plain_lines(tree: GitTree, path: str) -> bytes:
    """Return the committed content to keep. A link has none, because its target may be no input of the build."""
    entry = tree.entries.get(path)
    if entry is None or entry.mode not in FILES:
        return b""
    data = tree.files("").read(path)
    if is_encrypted(data):
        return b""
    return data.removesuffix(b"\n") + b"\n"

"""Finds the files that have changed between two commits in the `build` contexts of their services. Does no I/O of its own."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterator, Mapping, Sequence

from stackd.base.errors import StackdError
from stackd.gitops.builds.docker_ignore import ignore_patterns, is_ignored
from stackd.gitops.builds.stack_builds import locate_dockerfile
from stackd.gitops.git.mirror import TreeEntry
from stackd.gitops.settings.file import SETTINGS_FILE
from stackd.gitops.snapshot import ChangedCode
from stackd.gitops.trees.git_tree import GitTree
from stackd.spec.document import BuildDocument
from stackd.spec.load import LoadedStack

_HOUSEKEEPING = re.compile(
    r"(README|CHANGELOG|CONTRIBUTING)(\.(md|rst|txt))?|\.gitignore|\.gitlab-ci\.yml|\.(github|forgejo|gitea)/.*"
)
"""The files at the top of a repository that are about it, and that no program runs."""


def changed_code(
    tree: GitTree, root: str, earlier: Mapping[str, TreeEntry], stacks: Sequence[LoadedStack]
) -> list[ChangedCode]:
    """Return what has changed since `earlier` for each service of `stacks`, whose files are below the directory `root`. `tree`
    is the whole commit. The files that define the stacks or describe the repository are no code, although a context often
    contains them.
    """
    changed = {path for path in tree.paths_changed_since(earlier) if not _HOUSEKEEPING.fullmatch(path)}
    changed.difference_update(definition_files(root, stacks))
    found = []
    for stack in stacks:
        if stack.source_builds:
            continue
        folder = posixpath.join(root, posixpath.dirname(stack.file))
        for service, build in stack.builds.items():
            if paths := inputs_among(changed, tree, folder, build):
                found.append(ChangedCode(stack.spec.name, service, paths))
    return found


def definition_files(root: str, stacks: Sequence[LoadedStack]) -> Iterator[str]:
    yield posixpath.join(root, SETTINGS_FILE)
    for stack in stacks:
        folder = posixpath.join(root, posixpath.dirname(stack.file))
        yield posixpath.join(root, stack.file)
        yield from (posixpath.join(root, file.path) for file in stack.shared_files)
        for name in (*stack.side_files, *stack.env_files):
            yield posixpath.normpath(posixpath.join(folder, name))


def inputs_among(paths: Collection[str], tree: GitTree, folder: str, build: BuildDocument) -> tuple[str, ...]:
    """Return those of `paths` that a build reads. A context outside the repository, such as a URL, has none."""
    try:
        context = tree.locate(folder, build.context or ".")
        dockerfile = locate_dockerfile(tree, context, build)
    except StackdError:
        return ()
    patterns = ignore_patterns(tree, (f"{dockerfile}.dockerignore", posixpath.join(context, ".dockerignore")))
    prefix = f"{context}/" if context else ""
    inside = (path for path in paths if path.startswith(prefix))
    inputs = {path for path in inside if not is_ignored(path.removeprefix(prefix), patterns)}
    if dockerfile in paths:
        inputs.add(dockerfile)
    return tuple(sorted(inputs))

"""Decides whether a commit still has the change that was made between two others. Does no I/O of its own."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping

from stackd.gitops.builds.contexts import definition_files, inputs_among
from stackd.gitops.git.mirror import SUBMODULE, TreeEntry
from stackd.gitops.trees.git_tree import GitTree, changed_paths
from stackd.spec.load import LoadedStack

CONTEXT_LINES = 3
"""Distance from a changed line within which a later edit counts as its correction."""

MAX_FILE_BYTES = 256 * 1024
MAX_EDITED_FILES = 100
"""Limits of the comparison by line. Beyond them, any later edit counts as a correction."""

_DOCUMENTS = (".md", ".rst", ".adoc")

Entries = Mapping[str, TreeEntry]


def keeps_change(tree: GitTree, root: str, stack: LoadedStack, before: Entries, after: Entries) -> bool:
    """Return True if `tree` has all that has changed from `before` to `after` in the files that `stack` is built from.

    Documents and stack files count only if nothing else has changed, because an edit of theirs corrects no code.
    """
    changed = changed_paths(before, after)
    definitions = changed.intersection(definition_files(root, [stack]))
    folder = posixpath.join(root, posixpath.dirname(stack.file))
    inputs = {path for build in stack.builds.values() for path in inputs_among(changed, tree, folder, build)}
    code = {path for path in inputs - definitions if not path.endswith(_DOCUMENTS)}
    paths = code or inputs | definitions
    edited = [path for path in paths if tree.entries.get(path) != after.get(path)]
    if not paths or len(edited) > MAX_EDITED_FILES:
        return False
    return all(_keeps_lines(tree, before.get(path), after.get(path), tree.entries.get(path)) for path in edited)


def _keeps_lines(tree: GitTree, before: TreeEntry | None, after: TreeEntry | None, present: TreeEntry | None) -> bool:
    """Return True if the later edits of a file are all away from the lines that differ between `before` and `after`."""
    if before is None or after is None or present is None:
        return False
    versions = (before, after, present)
    if any(entry.mode == SUBMODULE or entry.size > MAX_FILE_BYTES for entry in versions):
        return False
    old, new, kept = (_passages(tree.blobs.read(entry.object_id)) for entry in versions)
    introduced = new - old
    return bool(introduced) and introduced <= kept


def _passages(content: bytes) -> set[tuple[bytes | None, ...]]:
    """Return each line together with those that follow it. None stands for the lines beyond either end."""
    margin = [None] * CONTEXT_LINES
    lines = [*margin, *content.splitlines(), *margin]
    return {tuple(lines[start : start + CONTEXT_LINES + 1]) for start in range(len(lines) - CONTEXT_LINES)}

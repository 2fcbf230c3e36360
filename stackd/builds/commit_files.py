"""Lists the files that a build gets from a commit.

They are the commit's own, so `export-ignore` drops nothing and no filter runs. A link in the context stays a link, which
BuildKit resolves within the context. The files that Docker's client opens itself are resolved here, within the commit.
"""

from __future__ import annotations

import posixpath
from collections.abc import Sequence

from stackd.base.errors import StackdError
from stackd.base.formatting import format_binary_size
from stackd.builds.folder import CONTEXT, DOCKERFILE, ContextFile
from stackd.gitops.builds.docker_ignore import ignore_patterns, is_ignored
from stackd.gitops.git.mirror import FILES, MAX_BLOB_BYTES, SUBMODULE
from stackd.gitops.trees.git_tree import GitTree
from stackd.spec.yaml.decoding import LFS_POINTER

_IGNORE_FILE = ".dockerignore"
_MAX_POINTER_BYTES = 1024


def list_context(tree: GitTree, context: str, dockerfile: str) -> tuple[ContextFile, ...]:
    """Return the files that a build doesn't ignore. `tree` is the whole commit, and both paths start at the repository's root.

    Raises StackdError spec.file.escapes or build.context.*.
    """
    context = tree.locate("", context)
    paths = tree.below(context)
    if not paths:
        message = f'the build context "{context}" is no directory of the commit'
        raise StackdError("build.context.missing", message, hint="commit the directory; submodules are not supported")
    own_ignore_file = f"{dockerfile}{_IGNORE_FILE}"
    ignore_file = posixpath.join(context, _IGNORE_FILE)
    resolved = {
        DOCKERFILE: _find_file(tree, dockerfile),
        f"{DOCKERFILE}{_IGNORE_FILE}": _find_file(tree, own_ignore_file),
        f"{CONTEXT}/{_IGNORE_FILE}": _find_file(tree, ignore_file),
    }
    if resolved[DOCKERFILE] is None:
        message = f'the Dockerfile "{dockerfile}" is not in the commit'
        raise StackdError("build.context.missing", message, hint="commit it, or correct build.dockerfile")

    patterns = ignore_patterns(tree, (own_ignore_file, ignore_file))
    sources = {}
    ignored = []
    for path in paths:
        name = path[len(context) :].lstrip("/")
        if is_ignored(name, patterns):
            ignored.append(name)
        else:
            sources[f"{CONTEXT}/{name}"] = path
    if flaws := _find_flaws(tree, list(sources.values())):
        path = min(flaws)
        hint = "commit its content as ordinary files, download it in the Dockerfile, or list it in .dockerignore"
        raise StackdError("build.context.incomplete", f"the build context has {path!a}, which {flaws[path]}", hint=hint)
    for name, found in resolved.items():
        sources.pop(name, None)
        if found is not None:
            sources[name] = found
    files = tuple(
        ContextFile(path=name, mode=tree.entries[path].mode, object_id=tree.entries[path].object_id)
        for name, path in sources.items()
    )
    return files + _folder_keepers(ignored, patterns)


def _folder_keepers(ignored: Sequence[str], patterns: Sequence[str]) -> tuple[ContextFile, ...]:
    """Return an empty file in place of one `ignored` file of each folder that Docker keeps, as it does for `logs/*`."""
    keepers: dict[str, str] = {}
    for folder, name in {posixpath.dirname(name): name for name in filter(_is_utf8, ignored)}.items():
        while folder and is_ignored(folder, patterns):
            folder = posixpath.dirname(folder)
        if folder:
            keepers[folder] = name
    return tuple(ContextFile(path=f"{CONTEXT}/{name}", mode="100644", object_id="") for name in keepers.values())


def _find_file(tree: GitTree, path: str) -> str | None:
    """Follow the links in `path`, and return the path of the regular file, or None if the commit has none."""
    found = tree.locate("", path)
    entry = tree.entries.get(found)
    if entry is None or entry.mode not in FILES or entry.size > MAX_BLOB_BYTES:
        return None
    return found


def _find_flaws(tree: GitTree, paths: Sequence[str]) -> dict[str, str]:
    """Return those of `paths` that can't be given to a build, each with the reason."""
    flaws = dict.fromkeys(_find_lfs_pointers(tree, paths), "is stored in Git LFS")
    for path in paths:
        entry = tree.entries[path]
        if entry.mode == SUBMODULE:
            flaws[path] = "is a submodule"
        elif entry.size > MAX_BLOB_BYTES:
            flaws[path] = f"is larger than {format_binary_size(MAX_BLOB_BYTES)}"
        elif not _is_utf8(path):
            flaws[path] = "has a name that is not UTF-8"
    return flaws


def _find_lfs_pointers(tree: GitTree, paths: Sequence[str]) -> list[str]:
    attributes = [entry for path, entry in tree.entries.items() if posixpath.basename(path) == ".gitattributes"]
    readable = [entry for entry in attributes if entry.mode in FILES and entry.size <= MAX_BLOB_BYTES]
    if not any(b"filter=lfs" in text for text in tree.contents(readable)):
        return []
    small = [path for path in paths if tree.entries[path].mode in FILES and tree.entries[path].size <= _MAX_POINTER_BYTES]
    contents = tree.contents(tree.entries[path] for path in small)
    return [path for path, data in zip(small, contents, strict=True) if data.startswith(LFS_POINTER)]


def _is_utf8(path: str) -> bool:
    try:
        path.encode()
    except UnicodeEncodeError:
        return False
    return True

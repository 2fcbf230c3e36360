"""Presents a working tree as if it were a commit, so that `stackd plan` can preview it. Untracked files are included."""

from __future__ import annotations

import os
import posixpath
import stat
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from stackd.base.errors import StackdError
from stackd.gitops.git.mirror import LINK, TreeEntry
from stackd.gitops.trees.git_tree import GitTree, blob_id
from stackd.gitops.trees.mount_packing import MountPacker, MountStore
from stackd.util.read_boundary import check_readable

_GIT = ".git"


def worktree(top: Path, store: MountStore, paths: Iterable[str] | None = None, root: str = "") -> GitTree:
    """Present the files under the local directory `top` as if they were a git commit, so that uncommitted changes can be
    previewed. `paths` limits it to these files, and `root` is the directory to deploy from.
    """
    entries = {path: entry for path in (_walk(top) if paths is None else paths) if (entry := _entry(top, path)) is not None}
    return _Worktree(entries, _Files(top), root, MountPacker(store))


class _Worktree(GitTree):
    def content_id(self, entry: TreeEntry) -> str:
        """Return the ID that git would give a file's content."""
        (data,) = self.contents((entry,))
        return blob_id(data)


def _walk(top: Path) -> Iterator[str]:
    check_readable(top)
    for folder, folders, files in os.walk(top):
        folders[:] = [name for name in folders if name != _GIT]
        for name in (*files, *(name for name in folders if os.path.islink(os.path.join(folder, name)))):
            yield posixpath.normpath(posixpath.join(os.path.relpath(folder, top), name))


def _entry(top: Path, path: str) -> TreeEntry | None:
    """Describe a local file as `git ls-tree` would, with its path in place of an object ID. Return None for a file type that
    git cannot store, such as a socket.
    """
    try:
        found = os.lstat(top / path)
    except OSError:
        return None  # deleted since it was committed
    if stat.S_ISLNK(found.st_mode):
        return TreeEntry(LINK, path, found.st_size)
    mode = "100755" if found.st_mode & stat.S_IXUSR else "100644"
    return TreeEntry(mode, path, found.st_size) if stat.S_ISREG(found.st_mode) else None


class _Files:
    """Reads blobs from a working tree, using file paths as object IDs."""

    def __init__(self, top: Path) -> None:
        self._top = top

    def read(self, object_id: str) -> bytes:
        path = self._top / object_id
        check_readable(path.parent)  # a link is read as its text, which the tree resolves within itself
        try:
            return os.fsencode(os.readlink(path)) if path.is_symlink() else path.read_bytes()
        except OSError as error:
            raise StackdError("spec.file.unreadable", f'cannot read "{object_id}": {error.strerror}') from error

    def read_all(self, object_ids: Sequence[str]) -> Iterator[bytes]:
        return map(self.read, object_ids)

"""Packs a file or directory of a commit that tasks bind-mount (`./html:/www:ro`) into one archive that nodes fetch.

Symlinks that point inside the directory are kept, as are absolute ones, which refer to a path in the container. Other symlinks
are replaced by their target in the commit. Anything that cannot be packed raises an error that names the path.
"""

from __future__ import annotations

import hashlib
import posixpath
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

from stackd.base.errors import StackdError
from stackd.base.formatting import format_binary_size
from stackd.gitops.git.mirror import FILES, LINK, MAX_BLOB_BYTES, SUBMODULE, TreeEntry
from stackd.gitops.trees.placeholders import reject_placeholder
from stackd.spec.files import MAX_MOUNT_BYTES, MAX_MOUNT_FILES, Packed, PackedFile

MAX_SYMLINK_DEPTH = 8
"""Maximum nesting of symlinks that point outside the mounted directory."""

MAX_CACHE_ENTRIES = 4096
"""Maximum number of bind-mounted git directories whose archive is remembered, so that an unchanged directory is not archived
again for each commit.
"""

_TOO_LARGE = "put large files in an image or a volume"


class MountStore(Protocol):
    """Stores archives of bind-mounted files from git, for nodes to fetch."""

    def has(self, digest: str) -> bool:
        """Return True if the archive of bind-mounted git files with this digest is still stored. An archive that stays unused
        for an hour is removed.
        """
        ...

    def put(self, files: Iterator[PackedFile]) -> Packed:
        """Store the files as one archive. Propagates errors from `files`, and raises StackdError if the disk is full."""
        ...


class CommitTree(Protocol):
    """Read access to a git commit's files, as needed to archive a bind-mounted directory."""

    @property
    def entries(self) -> Mapping[str, TreeEntry]: ...

    def below(self, folder: str) -> Sequence[str]:
        """Return the sorted paths of all files under a directory."""
        ...

    def locate(self, folder: str, path: str) -> str:
        """Resolve a path relative to `folder` to a path in the commit. Raises StackdError `spec.file.escapes`."""
        ...

    def contents(self, entries: Iterable[TreeEntry]) -> Iterator[bytes]:
        """Yield the file content of each git tree entry, in order."""
        ...


class MountPacker:
    """Packs the bind-mounted directories of one git repository into archives, and caches the results across commits."""

    def __init__(self, store: MountStore) -> None:
        self._store = store
        self._cache: dict[str, Packed] = {}

    def pack(self, commit: CommitTree, folder: str, path: str) -> Packed:
        """Archive the bind-mounted file or directory at `path`, which is relative to `folder`. Raises StackdError."""
        found = _list_entries(commit, folder, path)
        name = _cache_key(found)
        known = self._cache.get(name)
        if known is None or not self._store.has(known.digest):
            _check_sizes(path, found)
            if len(self._cache) >= MAX_CACHE_ENTRIES:
                self._cache.clear()
            known = self._cache[name] = self._store.put(_files(commit, found))
        return known

    def is_current(self, commit: CommitTree, folder: str, path: str, packed: Packed) -> bool:
        """Return True if the archive `packed` still matches the files at `path` and is still stored."""
        try:
            return self._cache.get(_cache_key(_list_entries(commit, folder, path))) == packed and self._store.has(packed.digest)
        except StackdError:
            return False


class _MountEntry(NamedTuple):
    """A file to add to a bind mount's archive. `path` is its path within the mount, and `commit_path` is its path in the
    commit.
    """

    path: str
    commit_path: str
    entry: TreeEntry
    link: str = ""


def _list_entries(commit: CommitTree, folder: str, path: str) -> list[_MountEntry]:
    found: list[_MountEntry] = []
    for item in _walk(commit, commit.locate(folder, path), "", MAX_SYMLINK_DEPTH):
        found.append(item)
        if len(found) > MAX_MOUNT_FILES:
            raise StackdError("spec.mount.too_large", f'"{path}" has more than {MAX_MOUNT_FILES} files', hint=_TOO_LARGE)
    if not found:
        hint = "commit the file, or mount it from an absolute path on the nodes; paths are relative to the stack file"
        raise StackdError("spec.file.missing", f'file or directory "{path}" not found in the commit', hint=hint, subject=path)
    return sorted(found)


def _walk(commit: CommitTree, top: str, prefix: str, links: int) -> Iterator[_MountEntry]:
    """Yield every file to archive for a bind mount of the file or directory `top` in a git commit. Paths in the archive start
    with `prefix`. `links` limits the nesting of symlinks that lead out of `top`.
    """
    entry = commit.entries.get(top)
    if entry is not None and entry.mode in FILES:
        yield _MountEntry(prefix, top, entry)
        return
    for commit_path in (top,) if entry is not None else commit.below(top):
        entry = commit.entries[commit_path]
        inner = commit_path[len(top) :].lstrip("/")
        path = posixpath.join(prefix, inner) if inner else prefix
        if entry.mode == SUBMODULE:
            message = f'"{commit_path}" is a submodule, and submodules are not supported'
            raise StackdError(
                "spec.file.missing",
                message,
                hint="commit the files to this repository instead of a submodule",
                subject=commit_path,
            )
        if entry.mode != LINK:
            yield _MountEntry(path, commit_path, entry)
            continue
        target = next(commit.contents((entry,))).decode(errors="surrogateescape")
        inside = posixpath.normpath(posixpath.join(posixpath.dirname(inner), target))
        if target.startswith("/") or (inside != ".." and not inside.startswith("../")):
            yield _MountEntry(path, commit_path, entry, target)
        else:
            yield from _follow_symlink(commit, commit_path, path, target, links)


def _follow_symlink(commit: CommitTree, commit_path: str, prefix: str, target: str, links: int) -> Iterator[_MountEntry]:
    """Yield the files at the target of a symlink that points outside the mounted directory."""
    try:
        resolved = commit.locate(posixpath.dirname(commit_path), target) if links else ""
    except StackdError:
        resolved = ""
    if not resolved or not (resolved in commit.entries or commit.below(resolved)):
        message = f'"{commit_path}" is a symlink to "{target}", which is not in the commit'
        raise StackdError("spec.file.escapes", message, hint="commit the target, or remove the symlink")
    yield from _walk(commit, resolved, prefix, links - 1)


def _cache_key(found: Sequence[_MountEntry]) -> str:
    lines = (f"{item.path}\0{item.entry.mode}\0{item.entry.object_id}\0{item.link}\0" for item in found)
    return hashlib.sha256("".join(lines).encode(errors="surrogateescape")).hexdigest()


def _check_sizes(path: str, found: Sequence[_MountEntry]) -> None:
    largest = max(found, key=lambda item: item.entry.size)
    if largest.entry.size > MAX_BLOB_BYTES:
        message = f'"{largest.commit_path}" is larger than {format_binary_size(MAX_BLOB_BYTES)}'
        raise StackdError("spec.mount.too_large", message, hint=_TOO_LARGE)
    if (size := sum(item.entry.size for item in found)) > MAX_MOUNT_BYTES:
        message = (
            f'"{path}" is {format_binary_size(size)}; a mount from git is limited to {format_binary_size(MAX_MOUNT_BYTES)}'
        )
        raise StackdError("spec.mount.too_large", message, hint=_TOO_LARGE)


def _files(commit: CommitTree, found: Sequence[_MountEntry]) -> Iterator[PackedFile]:
    for item, data in zip(found, commit.contents(item.entry for item in found), strict=True):
        if item.link:
            yield PackedFile(item.path, link=item.link)
        else:
            yield PackedFile(item.path, reject_placeholder(item.commit_path, data), executable=item.entry.mode == "100755")

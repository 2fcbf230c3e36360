"""The file tree of one git commit. Symlinks may point anywhere inside the commit but not outside. Submodules are not
followed.
"""

from __future__ import annotations

import hashlib
import posixpath
from bisect import bisect_left
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Protocol

from stackd.base.errors import StackdError
from stackd.gitops.git.mirror import FILES, LINK, SUBMODULE, TreeEntry
from stackd.gitops.layout.discovery import SUFFIXES
from stackd.gitops.snapshot import SourceTree
from stackd.gitops.trees.mount_packing import MountPacker
from stackd.gitops.trees.placeholders import reject_placeholder
from stackd.spec.files import MAX_FILE_BYTES, Packed, PathKind
from stackd.spec.load import MAX_BYTES

MAX_SYMLINKS = 16
"""Maximum number of symlinks followed to resolve one path. More is treated as a loop."""


_PLACEHOLDERS = (".gitkeep", ".gitignore", ".keep")
"""Files that only make git keep a directory. They don't seed a volume, because databases refuse a directory that isn't
empty.
"""


class Blobs(Protocol):
    """Reads git blobs by object ID."""

    def read(self, object_id: str) -> bytes: ...

    def read_all(self, object_ids: Sequence[str]) -> Iterator[bytes]: ...


class GitTree:
    """The files of one commit under the directory `root`."""

    def __init__(
        self, entries: Mapping[str, TreeEntry], blobs: Blobs, root: str = "", packing: MountPacker | None = None
    ) -> None:
        """Create the file tree of a commit. `packing` turns repository files that a service bind-mounts into archives for nodes
        to download; without it, such mounts are not possible.
        """
        self.entries = entries
        self.blobs = blobs
        self._root = root
        self._packing = packing
        self._sorted = sorted(entries)
        self.unseen: dict[str, str] = {}
        self.links: dict[str, str] = {}

    def paths(self) -> list[str]:
        """Return the paths of the commit's YAML files that may be stack files, relative to the directory being deployed.

        Symlinks are followed last and no directory is scanned twice, so a file in that directory is found under its real path.
        """
        top = self._try_locate(self._root)
        if top is None or not self.below(top):
            why = f'directory "{self._root}" not found in the commit' if self._root else "the commit is empty"
            if top is not None and (module := _submodule_of(self.entries, top)) is not None:
                why = f'"{module}" is a submodule, and submodules are not supported'
            raise StackdError("source.unreadable", why)
        self.unseen, self.links = {}, {}
        found: list[str] = []
        visited: dict[str, str] = {}  # the path under which each scanned directory is listed
        pending = deque([("", top)])
        while pending:
            prefix, folder = pending.popleft()
            if (above := next((one for one in (*_path_and_parents(folder), "") if one in visited), None)) is not None:
                self.links[prefix] = posixpath.join(visited[above], folder[len(above) :].lstrip("/")).rstrip("/")
                continue
            if prefix:
                self.links[prefix] = prefix
            for resolved in self.below(folder):
                entry = self.entries[resolved]
                is_stack = resolved.endswith(SUFFIXES)
                if not is_stack and entry.mode in FILES:
                    continue  # the common case in a large repository
                path = posixpath.join(prefix, resolved[len(folder) :].lstrip("/"))
                if _is_hidden(path) or (visited and _is_within(resolved, visited)):
                    continue
                if is_stack:
                    found.append(path)
                elif entry.mode == SUBMODULE:
                    self.unseen[path] = "is a submodule, and submodules are not supported"
                elif (target := self._try_locate(resolved)) is not None and self.below(target):
                    pending.append((path, target))
                elif target not in self.entries:
                    self.unseen[path] = "is a symlink whose target is not in the commit"
            visited[folder] = prefix
        return found

    def files(self, folder: str) -> GitTreeFiles:
        base = posixpath.join(self._root, folder)
        packer = FolderPacker(self, base, self._packing) if self._packing is not None else None
        return GitTreeFiles(self.entries, self.blobs, base, packer)

    def with_files(self, files: Mapping[str, bytes], packing: MountPacker | None = None) -> GitTree:
        """Return the tree of a commit that also writes these files, whose paths start at the deployed directory."""
        added = {self.from_top(path): TreeEntry("100644", blob_id(data), len(data)) for path, data in files.items()}
        blobs = _AddedBlobs(self.blobs, {blob_id(data): data for data in files.values()})
        return type(self)({**self.entries, **added}, blobs, self._root, packing or self._packing)

    def without_files(self, paths: Collection[str]) -> GitTree:
        """Return the tree of a commit that lacks these files, whose paths start at the top of the repository."""
        if not paths:
            return self
        entries = {path: entry for path, entry in self.entries.items() if path not in paths}
        return type(self)(entries, self.blobs, self._root, self._packing)

    def paths_changed_since(self, earlier: Mapping[str, TreeEntry]) -> set[str]:
        """Return the paths that were added, edited or deleted since the commit with the `earlier` entries."""
        return changed_paths(earlier, self.entries)

    def edits_since(self, earlier: SourceTree) -> set[str] | None:
        if not isinstance(earlier, GitTree) or earlier._root != self._root or earlier._sorted != self._sorted:
            return None
        before = earlier.entries
        pairs = [(old, new) for path, new in self.entries.items() if (old := before[path]) is not new and old != new]
        return (
            {old.object_id for old, _ in pairs} if all(old.mode in FILES and new.mode in FILES for old, new in pairs) else None
        )

    def names_in(self, folder: str) -> list[str]:
        top = self._try_locate(posixpath.join(self._root, folder))
        return [] if top is None else [posixpath.basename(path) for path in self.below(top) if posixpath.dirname(path) == top]

    def below(self, folder: str) -> Sequence[str]:
        """Return the paths of all files under a directory of the commit, recursively. Empty if the directory does not exist."""
        if not folder:
            return self._sorted
        first, end = (bisect_left(self._sorted, folder + after) for after in ("/", chr(ord("/") + 1)))
        return self._sorted[first:end]

    def _try_locate(self, path: str) -> str | None:
        """Resolve a path within the commit, or return None if it points outside."""
        try:
            return self.locate("", path)
        except StackdError:
            return None

    def locate(self, folder: str, path: str) -> str:
        """Resolve a path relative to `folder` to a path in the commit. Raises StackdError `spec.file.escapes`."""
        return GitTreeFiles(self.entries, self.blobs, folder).locate(path)

    def content_id(self, entry: TreeEntry) -> str:
        """Return git's ID of a file's content."""
        return entry.object_id

    def from_top(self, folder: str) -> str:
        """Return the path from the top of the repository of a directory below the one that is deployed."""
        return posixpath.join(self._root, folder)

    def contents(self, entries: Iterable[TreeEntry]) -> Iterator[bytes]:
        return self.blobs.read_all([entry.object_id for entry in entries])


def blob_id(data: bytes) -> str:
    """Return the ID that git gives a file's content."""
    return hashlib.sha1(b"blob %d\0" % len(data) + data, usedforsecurity=False).hexdigest()


class _AddedBlobs:
    """Reads blobs that git doesn't have yet from memory, and the others from `stored`."""

    def __init__(self, stored: Blobs, added: Mapping[str, bytes]) -> None:
        self._stored = stored
        self._added = added

    def read(self, object_id: str) -> bytes:
        if object_id in self._added:
            return self._added[object_id]
        return self._stored.read(object_id)

    def read_all(self, object_ids: Sequence[str]) -> Iterator[bytes]:
        stored = self._stored.read_all([object_id for object_id in object_ids if object_id not in self._added])
        for object_id in object_ids:
            if object_id in self._added:
                yield self._added[object_id]
            else:
                yield next(stored)


class FolderPacker:
    """Packs bind-mounted files into archives that nodes fetch, for the stack files in one directory of a commit."""

    def __init__(self, tree: GitTree, folder: str, packing: MountPacker) -> None:
        self._tree = tree
        self._folder = folder
        self._packing = packing

    def pack(self, path: str) -> Packed:
        return self._packing.pack(self._tree, self._folder, path)

    def kind_of(self, path: str) -> PathKind:
        found = self._tree.locate(self._folder, path)
        if found in self._tree.entries:
            return PathKind.FILE
        has_files = any(posixpath.relpath(one, found or ".") not in _PLACEHOLDERS for one in self._tree.below(found))
        return PathKind.FOLDER if has_files else PathKind.MISSING

    def is_current(self, path: str, packed: Packed) -> bool:
        return self._packing.is_current(self._tree, self._folder, path, packed)


class GitTreeFiles:
    """Reads a commit's files relative to the directory `base`. Paths cannot point outside the commit."""

    directory: str | None = None
    """The host directory that holds these files. Always None, because a commit is read without a checkout."""

    def __init__(self, entries: Mapping[str, TreeEntry], blobs: Blobs, base: str, packer: FolderPacker | None = None) -> None:
        self.packer = packer
        self._entries = entries
        self._blobs = blobs
        self._base = base
        self._prefix = f"{base}/" if base else ""

    def text(self, name: str) -> bytes:
        return self._content(name, MAX_BYTES)

    def read(self, path: str) -> bytes:
        return self._content(path, MAX_FILE_BYTES)

    def is_missing(self, path: str) -> bool:
        return False  # a commit belongs to no host

    def fingerprint(self, path: str) -> str:
        plain = self._entries.get(self._prefix + path)
        if plain is not None and plain.mode in FILES:
            return plain.object_id  # the common case: the path cannot contain a symlink
        try:
            return self._entry(path).object_id
        except StackdError as exc:
            return exc.code

    def locate(self, path: str) -> str:
        """Resolve `path` to a path in the commit, following symlinks relative to their own directory.

        Raises StackdError `spec.file.escapes`.
        """
        resolved: list[str] = []
        pending = [*self._base.split("/"), *path.split("/")]
        links = 0
        while pending:
            part = pending.pop(0)
            if part == "..":
                if not resolved:
                    raise _escapes(path)
                resolved.pop()
            elif part not in ("", "."):
                resolved.append(part)
                entry = self._entries.get("/".join(resolved))
                if entry is not None and entry.mode == LINK:
                    links += 1
                    target = self._target(entry) if links <= MAX_SYMLINKS else ""
                    if not target or target.startswith("/"):
                        raise _escapes(path)
                    resolved.pop()
                    pending[:0] = target.split("/")
        return "/".join(resolved)

    def _content(self, path: str, limit: int) -> bytes:
        entry = self._entry(path)
        if entry.size > limit:
            raise StackdError("spec.file.too_large", f'"{path}" is larger than {limit} bytes')
        return reject_placeholder(path, self._blobs.read(entry.object_id))

    def _entry(self, path: str) -> TreeEntry:
        if path.startswith("/"):
            raise _escapes(path)
        resolved = self.locate(path)
        found = self._entries.get(resolved)
        if found is None or found.mode not in FILES:
            if (module := _submodule_of(self._entries, resolved)) is not None:
                hint = "commit the file directly, or add the submodule's repository as a source"
                message = f'"{path}" is in the submodule "{module}", and submodules are not supported'
                raise StackdError("spec.file.missing", message, hint=hint, subject=path)
            raise StackdError(
                "spec.file.missing",
                f'file "{path}" not found in the commit',
                subject=path,
                hint="use a path relative to the stack file's directory",
            )
        return found

    def _target(self, link: TreeEntry) -> str:
        return self._blobs.read(link.object_id).decode(errors="surrogateescape") if link.size <= 4096 else ""


def _submodule_of(entries: Mapping[str, TreeEntry], resolved: str) -> str | None:
    """Return the path of the submodule that contains a path, if any."""
    return next(
        (part for part in _path_and_parents(resolved) if (one := entries.get(part)) is not None and one.mode == SUBMODULE), None
    )


def _is_within(path: str, folders: Collection[str]) -> bool:
    """Return True if `path` is one of `folders` or is inside one."""
    return "" in folders or any(part in folders for part in _path_and_parents(path))


def _path_and_parents(path: str) -> Iterator[str]:
    while path:
        yield path
        path = path.rpartition("/")[0]


def _is_hidden(path: str) -> bool:
    return any(part.startswith(".") for part in path.split("/"))


def _escapes(path: str) -> StackdError:
    return StackdError(
        "spec.file.escapes",
        f'"{path}" is outside the repository',
        hint="commit the file and use a relative path",
    )


def changed_paths(earlier: Mapping[str, TreeEntry], later: Mapping[str, TreeEntry]) -> set[str]:
    """Return the paths that were added, edited or deleted between two commits."""
    # Successive commits share their unchanged entries, and identity is much cheaper to test than equality.
    others = (path for path, entry in later.items() if earlier.get(path) is not entry)
    written = {path for path in others if earlier.get(path) != later[path]}
    return written | (earlier.keys() - later.keys())

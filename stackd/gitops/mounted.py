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
from stackd.base.sizes import format_binary_size
from stackd.gitops.git import FILES, LINK, MAX_BLOB_BYTES, SUBMODULE, TreeEntry
from stackd.gitops.placeholders import refuse_placeholder
from stackd.spec.files import Packed, PackedFile

MOUNT_BYTES = 256 * 1024 * 1024
"""Maximum size of one mount from git. Every manager stores it, along with each version available for rollback."""

MOUNT_FILES = 50_000

LINKS_DEEP = 8
"""Maximum nesting of symlinks that point outside the mounted directory."""

REMEMBERED = 4096
"""Maximum number of packed directories in the cache, which is keyed by a hash of their entries."""

_TOO_LARGE = "put large files in an image or a volume"


class Shelf(Protocol):
    """Stores packed mounts for nodes to fetch."""

    def has(self, digest: str) -> bool:
        """Return True if the content is still stored. Content that stays unused for an hour is removed."""
        ...

    def put(self, files: Iterator[PackedFile]) -> Packed:
        """Store the files as one archive. Propagates errors from `files`, and raises StackdError if the disk is full."""
        ...


class Commit(Protocol):
    """The read access to a git commit that packing needs."""

    @property
    def entries(self) -> Mapping[str, TreeEntry]: ...

    def below(self, folder: str) -> Sequence[str]:
        """Return the sorted paths of all files under a directory."""
        ...

    def locate(self, folder: str, path: str) -> str:
        """Resolve a path relative to `folder`. Raises StackdError `spec.file.escapes`."""
        ...

    def contents(self, entries: Iterable[TreeEntry]) -> Iterator[bytes]:
        """Yield the content of each entry, in order."""
        ...


class Packing:
    """Packs directories of one repository, and caches the results across commits."""

    def __init__(self, shelf: Shelf) -> None:
        self._shelf = shelf
        self._known: dict[str, Packed] = {}

    def pack(self, commit: Commit, folder: str, path: str) -> Packed:
        """Pack the file or directory at `path`, which is relative to `folder`. Raises StackdError."""
        found = _listed(commit, folder, path)
        name = _name_of(found)
        known = self._known.get(name)
        if known is None or not self._shelf.has(known.digest):
            _check_sizes(path, found)
            if len(self._known) >= REMEMBERED:
                self._known.clear()
            known = self._known[name] = self._shelf.put(_files(commit, found))
        return known

    def gives(self, commit: Commit, folder: str, path: str, packed: Packed) -> bool:
        """Return True if packing `path` again would produce `packed`, and that content is still stored."""
        try:
            return self._known.get(_name_of(_listed(commit, folder, path))) == packed and self._shelf.has(packed.digest)
        except StackdError:
            return False


class _Found(NamedTuple):
    """A file to pack. `path` is its path within the mount, and `commit_path` is its path in the commit."""

    path: str
    place: str
    entry: TreeEntry
    link: str = ""


def _listed(commit: Commit, folder: str, path: str) -> list[_Found]:
    found: list[_Found] = []
    for one in _look(commit, commit.locate(folder, path), "", LINKS_DEEP):
        found.append(one)
        if len(found) > MOUNT_FILES:
            raise StackdError("spec.mount.too_large", f'"{path}" has more than {MOUNT_FILES} files', hint=_TOO_LARGE)
    if not found:
        hint = "use a path relative to the stack file's directory"
        raise StackdError("spec.file.missing", f'file or directory "{path}" not found in the commit', hint=hint)
    return sorted(found)


def _look(commit: Commit, top: str, shown: str, links: int) -> Iterator[_Found]:
    """Yield the files at the commit path `top`, with their mount paths under `prefix`."""
    entry = commit.entries.get(top)
    if entry is not None and entry.mode in FILES:
        yield _Found(shown, top, entry)
        return
    for place in (top,) if entry is not None else commit.below(top):
        entry = commit.entries[place]
        inner = place[len(top) :].lstrip("/")
        path = posixpath.join(shown, inner) if inner else shown
        if entry.mode == SUBMODULE:
            message = f'"{place}" is a submodule, and submodules are not supported'
            raise StackdError("spec.file.missing", message, hint="commit the files directly")
        if entry.mode != LINK:
            yield _Found(path, place, entry)
            continue
        target = next(commit.contents((entry,))).decode(errors="surrogateescape")
        inside = posixpath.normpath(posixpath.join(posixpath.dirname(inner), target))
        if target.startswith("/") or (inside != ".." and not inside.startswith("../")):
            yield _Found(path, place, entry, target)
        else:
            yield from _through(commit, place, path, target, links)


def _through(commit: Commit, place: str, shown: str, target: str, links: int) -> Iterator[_Found]:
    """Yield the files at the target of a symlink that points outside the mounted directory."""
    try:
        there = commit.locate(posixpath.dirname(place), target) if links else ""
    except StackdError:
        there = ""
    if not there or not (there in commit.entries or commit.below(there)):
        message = f'"{place}" is a symlink to "{target}", which is not in the commit'
        raise StackdError("spec.file.escapes", message, hint="commit the target, or remove the symlink")
    yield from _look(commit, there, shown, links - 1)


def _name_of(found: Sequence[_Found]) -> str:
    lines = (f"{one.path}\0{one.entry.mode}\0{one.entry.object_id}\0{one.link}\0" for one in found)
    return hashlib.sha256("".join(lines).encode(errors="surrogateescape")).hexdigest()


def _check_sizes(path: str, found: Sequence[_Found]) -> None:
    largest = max(found, key=lambda one: one.entry.size)
    if largest.entry.size > MAX_BLOB_BYTES:
        message = f'"{largest.place}" is larger than {format_binary_size(MAX_BLOB_BYTES)}'
        raise StackdError("spec.mount.too_large", message, hint=_TOO_LARGE)
    if (size := sum(one.entry.size for one in found)) > MOUNT_BYTES:
        message = f'"{path}" is {format_binary_size(size)}; a mount from git is limited to {format_binary_size(MOUNT_BYTES)}'
        raise StackdError("spec.mount.too_large", message, hint=_TOO_LARGE)


def _files(commit: Commit, found: Sequence[_Found]) -> Iterator[PackedFile]:
    for one, data in zip(found, commit.contents(one.entry for one in found), strict=True):
        if one.link:
            yield PackedFile(one.path, link=one.link)
        else:
            yield PackedFile(one.path, refuse_placeholder(one.place, data), executable=one.entry.mode == "100755")

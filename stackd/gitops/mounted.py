"""What tasks mount of a repository (`./html:/www:ro`): a file or folder of the commit as one content, which nodes fetch.

Links that lead to something inside the folder stay links, and so do absolute ones, which mean a place in the task. Others are
replaced by what they lead to in the commit. What can't be brought along is an error that names it.
"""

from __future__ import annotations

import hashlib
import posixpath
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

from stackd.base.errors import StackdError
from stackd.base.sizes import binary_size
from stackd.gitops.git import FILES, LARGEST_FILE_BYTES, LINK, SUBMODULE, TreeEntry
from stackd.gitops.placeholders import refuse_placeholder
from stackd.spec.files import Packed, PackedFile

MOUNT_BYTES = 256 * 1024 * 1024
"""What a single mount may bring along: each manager keeps it, and each version of it that can be gone back to."""

MOUNT_FILES = 50_000

LINKS_DEEP = 8
"""Links out of a folder that lead to folders with such links, and so on."""

REMEMBERED = 4096
"""Folders whose content is remembered by what is in them."""

_TOO_LARGE = "put large files into an image or a volume"


class Shelf(Protocol):
    """Where contents are kept for nodes."""

    def has(self, digest: str) -> bool:
        """Whether it is still there. It is removed if nothing has come of it for an hour."""
        ...

    def put(self, files: Iterator[PackedFile]) -> Packed:
        """Keep these files as one content. Raises what `files` raises, and StackdError if there is no room."""
        ...


class Commit(Protocol):
    """What has to be known of a commit."""

    @property
    def entries(self) -> Mapping[str, TreeEntry]: ...

    def below(self, folder: str) -> Sequence[str]:
        """The paths of all files below a folder, in order."""
        ...

    def locate(self, folder: str, path: str) -> str:
        """Where a path leads that starts in a folder. Raises StackdError `spec.file.escapes`."""
        ...

    def contents(self, entries: Iterable[TreeEntry]) -> Iterator[bytes]:
        """What these hold, in their order."""
        ...


class Packing:
    """Packs folders of one repository, and remembers them from commit to commit."""

    def __init__(self, shelf: Shelf) -> None:
        self._shelf = shelf
        self._known: dict[str, Packed] = {}

    def pack(self, commit: Commit, folder: str, path: str) -> Packed:
        """What lies at `path`, which starts in `folder`, as a content. Raises StackdError."""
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
        """Whether packing the same path would give the same, which is still there."""
        try:
            return self._known.get(_name_of(_listed(commit, folder, path))) == packed and self._shelf.has(packed.digest)
        except StackdError:
            return False


class _Found(NamedTuple):
    """A file by its path in what is mounted; `place` is where it lies in the commit."""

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
        hint = "paths start from the stack file's folder"
        raise StackdError("spec.file.missing", f'there is neither file nor folder "{path}" in the commit', hint=hint)
    return sorted(found)


def _look(commit: Commit, top: str, shown: str, links: int) -> Iterator[_Found]:
    """What lies at `top`, as it is to be below `shown`."""
    entry = commit.entries.get(top)
    if entry is not None and entry.mode in FILES:
        yield _Found(shown, top, entry)
        return
    for place in (top,) if entry is not None else commit.below(top):
        entry = commit.entries[place]
        inner = place[len(top) :].lstrip("/")
        path = posixpath.join(shown, inner) if inner else shown
        if entry.mode == SUBMODULE:
            message = f'"{place}" is a submodule, and those aren\'t followed'
            raise StackdError("spec.file.missing", message, hint="commit the files themselves")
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
    """What a link leads to that leaves the folder."""
    try:
        there = commit.locate(posixpath.dirname(place), target) if links else ""
    except StackdError:
        there = ""
    if not there or not (there in commit.entries or commit.below(there)):
        message = f'"{place}" is a link to "{target}", which is nothing in the commit'
        raise StackdError("spec.file.escapes", message, hint="commit what it leads to, or remove the link")
    yield from _look(commit, there, shown, links - 1)


def _name_of(found: Sequence[_Found]) -> str:
    lines = (f"{one.path}\0{one.entry.mode}\0{one.entry.object_id}\0{one.link}\0" for one in found)
    return hashlib.sha256("".join(lines).encode(errors="surrogateescape")).hexdigest()


def _check_sizes(path: str, found: Sequence[_Found]) -> None:
    largest = max(found, key=lambda one: one.entry.size)
    if largest.entry.size > LARGEST_FILE_BYTES:
        message = f'"{largest.place}" is larger than {binary_size(LARGEST_FILE_BYTES)}'
        raise StackdError("spec.mount.too_large", message, hint=_TOO_LARGE)
    if (size := sum(one.entry.size for one in found)) > MOUNT_BYTES:
        message = f'"{path}" has {binary_size(size)}, and {binary_size(MOUNT_BYTES)} is the most that can be mounted from git'
        raise StackdError("spec.mount.too_large", message, hint=_TOO_LARGE)


def _files(commit: Commit, found: Sequence[_Found]) -> Iterator[PackedFile]:
    for one, data in zip(found, commit.contents(one.entry for one in found), strict=True):
        if one.link:
            yield PackedFile(one.path, link=one.link)
        else:
            yield PackedFile(one.path, refuse_placeholder(one.place, data), executable=one.entry.mode == "100755")

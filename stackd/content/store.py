"""Contents on this node's disk, by their SHA-256: each is there whole, or as far as it has come.

    DIRECTORY/
      SHA256         a content; never changed
      SHA256.part    one that is on its way: its first bytes
      new-*.part     one that is being made here

A content appears by one rename, after all of it was checked and is on the disk. The time of its file says when it was last
asked for. Blocking, for use in threads; several may use one store.
"""

from __future__ import annotations

import errno
import fcntl
import hashlib
import os
import re
import tempfile
import time
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, NamedTuple

from stackd.base.errors import NotFound, Refused, Retry, StackdError
from stackd.base.sizes import binary_size

FREE_SHARE = 20
"""A content may leave no less than this part of the disk (a twentieth) to others: the cluster's log is on the same one."""

_DIGEST = re.compile(r"[0-9a-f]{64}")
_PART = ".part"


class Content(NamedTuple):
    """A content that is there."""

    digest: str
    size_bytes: int


class ContentStore:
    """The contents in `directory`, which is made when it is first needed."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def has(self, digest: str) -> bool:
        """Whether all of it is here; it then counts as asked for."""
        try:
            os.utime(self._whole(digest))
        except FileNotFoundError:
            return False
        return True

    @property
    def is_empty(self) -> bool:
        return not any(self._files())

    def path(self, digest: str) -> Path:
        """Where the content lies. Raises NotFound("content.missing")."""
        if not self.has(digest):
            raise NotFound("content.missing", f"this node doesn't have the content {digest[:12]}")
        return self._whole(digest)

    def add(self, write: Callable[[IO[bytes]], object]) -> Content:
        """Keep what `write` writes. Raises what it raises; Refused("content.room")."""
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with tempfile.NamedTemporaryFile(dir=self._directory, prefix="new-", suffix=_PART, delete=False) as file:
            draft = Path(file.name)
            try:
                with _room_in(self._directory):
                    write(file.file)
                    file.flush()
                    digest = _digest_of(draft)
                    self._keep(draft, digest, file.fileno())
            finally:
                draft.unlink(missing_ok=True)
        return Content(digest, self._whole(digest).stat().st_size)

    def append(self, digest: str, offset: int, data: bytes, size_bytes: int) -> int:
        """Take bytes of a content of this size; how many are here now. Bytes that don't follow those are passed over: whoever
        sends them goes on from what is here. Raises Refused("content.room"); StackdError("content.damaged") if it has come
        whole and is another one: then none of it is here."""
        if self.has(digest):
            return size_bytes
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        part = self._part(digest)
        with _room_in(self._directory), open(part, "ab") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            if self.has(digest):  # somebody else has brought the last piece
                return size_bytes
            arrived = file.seek(0, os.SEEK_END)
            if offset != arrived:
                return arrived
            if not arrived:
                self._check_room(size_bytes)
            file.write(data)
            file.flush()
            arrived += len(data)
            if arrived >= size_bytes:
                if _digest_of(part) != digest:
                    part.unlink()
                    raise StackdError("content.damaged", f"what came as the content {digest[:12]} is something else")
                self._keep(part, digest, file.fileno())
        return arrived

    def arrived(self, digest: str) -> int:
        """How many bytes are here of a content that is on its way."""
        try:
            return self._part(digest).stat().st_size
        except FileNotFoundError:
            return 0

    def remove(self, digest: str) -> None:
        """Keep it no longer."""
        self._whole(digest).unlink(missing_ok=True)

    def sweep(self, needed: Container[str], unused_seconds: float) -> list[str]:
        """Remove what isn't needed and wasn't asked for in this time, also what has stopped half-way; the names of those."""
        before = time.time() - unused_seconds
        removed: list[str] = []
        for path in self._files():
            if path.name not in needed and path.stat().st_mtime < before:
                path.unlink(missing_ok=True)
                removed.append(path.name)
        return removed

    def _files(self) -> Iterator[Path]:
        return self._directory.iterdir() if self._directory.is_dir() else iter(())

    def _whole(self, digest: str) -> Path:
        if not _DIGEST.fullmatch(digest):
            raise StackdError("content.name", f"{digest[:80]!a} is no SHA-256")
        return self._directory / digest

    def _part(self, digest: str) -> Path:
        return self._whole(digest).with_suffix(_PART)

    def _keep(self, draft: Path, digest: str, descriptor: int) -> None:
        os.fsync(descriptor)
        draft.replace(self._whole(digest))
        folder = os.open(self._directory, os.O_RDONLY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)

    def _check_room(self, size_bytes: int) -> None:
        disk = os.statvfs(self._directory)
        if (disk.f_bavail - disk.f_blocks // FREE_SHARE) * disk.f_frsize < size_bytes:
            raise _no_room(self._directory, size_bytes)


@contextmanager
def _room_in(directory: Path) -> Iterator[None]:
    """Says in our words that the disk has got full."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        raise _no_room(directory) from error


def _no_room(directory: Path, size_bytes: int = 0) -> Refused:
    message = f"there is no room for {binary_size(size_bytes) or 'more'} below {directory}"
    return Refused("content.room", message, hint="make room on that disk", retry=Retry.LATER)


def _digest_of(path: Path) -> str:
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()

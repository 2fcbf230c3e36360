"""The node's on-disk content store, keyed by SHA-256 digest.

    DIRECTORY/
      SHA256         complete content; immutable
      SHA256.part    a partial download
      new-*.part     content that is being created locally

Content is verified and synced, then renamed into place. A file's mtime records its last use. All methods block, and several
threads may share one store.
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
"""New content must leave 1/20 of the disk free, because the Raft log is on the same disk."""

_DIGEST = re.compile(r"[0-9a-f]{64}")
_PART = ".part"


class Content(NamedTuple):
    """The digest and size of an item in the content store."""

    digest: str
    size_bytes: int


class ContentStore:
    """A content-addressed store in `directory`, which is created on first write."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def has(self, digest: str) -> bool:
        """Return True if the content is completely stored, and update its time of last use."""
        try:
            os.utime(self._whole(digest))
        except FileNotFoundError:
            return False
        return True

    @property
    def is_empty(self) -> bool:
        return not any(self._files())

    def path(self, digest: str) -> Path:
        """Return the path of the content's file. Raises NotFound("content.missing")."""
        if not self.has(digest):
            raise NotFound("content.missing", f"content {digest[:12]} not found on this node")
        return self._whole(digest)

    def add(self, write: Callable[[IO[bytes]], object]) -> Content:
        """Store the bytes that `write` produces. Propagates errors from `write`; raises Refused("content.room") on a full
        disk.
        """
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
        """Append `data` to a partial download of `size_bytes` in total, and return the number of bytes now stored.

        Data at any other offset than the current end is ignored; the sender resumes from the returned offset. Raises
        Refused("content.room") on a full disk. If the complete data does not match `digest`, deletes it and raises
        StackdError("content.damaged").
        """
        if self.has(digest):
            return size_bytes
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        part = self._part(digest)
        with _room_in(self._directory), open(part, "ab") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            if self.has(digest):  # another writer completed the download while we waited for the lock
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
                    raise StackdError("content.damaged", f"received content does not match its digest {digest[:12]}")
                self._keep(part, digest, file.fileno())
        return arrived

    def arrived(self, digest: str) -> int:
        """Return the number of bytes received so far for a partial download."""
        try:
            return self._part(digest).stat().st_size
        except FileNotFoundError:
            return 0

    def remove(self, digest: str) -> None:
        """Delete the content from the store, if it exists."""
        self._whole(digest).unlink(missing_ok=True)

    def sweep(self, needed: Container[str], unused_seconds: float) -> list[str]:
        """Delete files, including partial downloads, that are not in `needed` and unused for `unused_seconds`. Return their
        names.
        """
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
            raise StackdError("content.name", f"{digest[:80]!a} is not a SHA-256 digest")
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
    """Translate ENOSPC and EDQUOT into Refused("content.room")."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        raise _no_room(directory) from error


def _no_room(directory: Path, size_bytes: int = 0) -> Refused:
    message = f"not enough disk space for {binary_size(size_bytes) or 'more data'} in {directory}"
    return Refused("content.room", message, hint="free some space on that disk", retry=Retry.LATER)


def _digest_of(path: Path) -> str:
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()

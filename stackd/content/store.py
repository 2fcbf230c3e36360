"""The node's on-disk content store, keyed by SHA-256 digest.

    DIRECTORY/
      SHA256         complete content; immutable
      SHA256.part    a partial download
      new-*.part     content that is being created locally
      old-*.part     content that is being deleted

Content is verified and synced, then renamed into place. A file's mtime records its last use. All methods block, and several
threads may share one store.
"""

from __future__ import annotations

import errno
import fcntl
import hashlib
import os
import re
import secrets
import shutil
import tempfile
import time
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, NamedTuple

from stackd.base.errors import NotFound, Refused, Retry, StackdError
from stackd.base.formatting import format_binary_size
from stackd.content.claims import ContentClaims

RESERVED_DISK_DIVISOR = 20
"""A download must leave 1/20 of the disk free, because the Raft log is on the same disk."""

MIN_BUILD_RESERVE_BYTES = 256 << 20
MAX_BUILD_RESERVE_BYTES = 2 << 30

NO_ROOM = "content.room"

_DIGEST = re.compile(r"[0-9a-f]{64}")
_PART = ".part"


class StoredContent(NamedTuple):
    """The SHA-256 digest and size of a file in the node's content-addressed store."""

    digest: str
    size_bytes: int


class DiskBytes(NamedTuple):
    """The space of a disk. What is reserved for root is neither `used` nor `free`."""

    total: int
    used: int
    free: int


def build_reserve_bytes(disk_bytes: int) -> int:
    """Return the free space at which a build is stopped on a disk of this size."""
    return min(max(disk_bytes // RESERVED_DISK_DIVISOR, MIN_BUILD_RESERVE_BYTES), MAX_BUILD_RESERVE_BYTES)


def check_digest(digest: str) -> None:
    """Raise StackdError("content.name") unless this is a SHA-256 digest."""
    if not _DIGEST.fullmatch(digest):
        raise StackdError("content.name", f"{digest[:80]!a} is not a SHA-256 digest")


class ContentStore:
    """A content-addressed store in `directory`, which is created on first write."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.claims = ContentClaims()
        """Claims are not thread-safe, so use them on the event loop."""

    def has(self, digest: str) -> bool:
        """Return True if the file with this digest is completely stored, and update its time of last use."""
        try:
            os.utime(self._complete_path(digest))
        except FileNotFoundError:
            return False
        return True

    @property
    def directory(self) -> Path:
        return self._directory

    @property
    def is_empty(self) -> bool:
        return not any(self._files())

    def path(self, digest: str) -> Path:
        """Return the path of the stored file with this digest. Raises NotFound("content.missing")."""
        if not self.has(digest):
            raise NotFound("content.missing", f"content {digest[:12]} not found on this node")
        return self._complete_path(digest)

    def add(self, write: Callable[[IO[bytes]], object]) -> StoredContent:
        """Store the bytes that the callback `write` produces as a file named by their SHA-256 digest, and return the digest and
        size.

        Propagates errors from `write`; raises Refused("content.room") on a full disk.
        """
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with tempfile.NamedTemporaryFile(dir=self._directory, prefix="new-", suffix=_PART, delete=False) as file:
            temporary = Path(file.name)
            try:
                with _translate_disk_full(self._directory):
                    write(file.file)
                    file.flush()
                    digest = _digest_of(temporary)
                    self._commit(temporary, digest, file.fileno())
            finally:
                temporary.unlink(missing_ok=True)
        return StoredContent(digest, self._complete_path(digest).stat().st_size)

    @contextmanager
    def scratch_file(self) -> Iterator[Path]:
        """Provide an empty temporary file on the store's disk. Raises Refused("content.room") if the block fills that disk."""
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with (
            _translate_disk_full(self._directory),
            tempfile.NamedTemporaryFile(dir=self._directory, prefix="new-", suffix=_PART) as file,
        ):
            yield Path(file.name)

    def append(self, digest: str, offset: int, data: bytes, size_bytes: int) -> int:
        """Append `data` to a partial download of `size_bytes` in total, and return the number of bytes now stored.

        Data at any other offset than the current end is ignored; the sender resumes from the returned offset. Raises
        Refused("content.room") on a full disk. If the complete data does not match `digest`, deletes it and raises
        StackdError("content.damaged").
        """
        if self.has(digest):
            return size_bytes
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        part = self._partial_path(digest)
        with _translate_disk_full(self._directory), open(part, "ab") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            if self.has(digest):  # another writer completed the download while we waited for the lock
                return size_bytes
            received = file.seek(0, os.SEEK_END)
            if offset != received:
                return received
            if not received:
                self._check_free_space(size_bytes)
            file.write(data)
            file.flush()
            received += len(data)
            if received >= size_bytes:
                if _digest_of(part) != digest:
                    part.unlink()
                    raise StackdError("content.damaged", f"received content does not match its digest {digest[:12]}")
                self._commit(part, digest, file.fileno())
        return received

    def received_bytes(self, digest: str) -> int:
        """Return the number of bytes received so far for a partial download."""
        try:
            return self._partial_path(digest).stat().st_size
        except FileNotFoundError:
            return 0

    def remove(self, digest: str) -> None:
        """Delete the file with this digest from the content store, if it exists."""
        self._complete_path(digest).unlink(missing_ok=True)

    def missing_bytes(self, sizes: Mapping[str, int]) -> int:
        """Return how much is left to store of the content with these digests and sizes."""
        return sum(size - self.received_bytes(digest) for digest, size in sizes.items() if not self.has(digest))

    def measure_disk(self) -> DiskBytes:
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        return DiskBytes(*shutil.disk_usage(self._directory))

    def find_starting_with(self, prefixes: tuple[bytes, ...]) -> set[str]:
        """Return the digests of the files and partial downloads that begin with one of `prefixes`."""
        length = max(map(len, prefixes))
        found = set()
        for path in self._files():
            if _DIGEST.fullmatch(path.stem):
                with suppress(FileNotFoundError), open(path, "rb", buffering=0) as file:
                    if file.read(length).startswith(prefixes):
                        found.add(path.stem)
        return found

    def discard(self, digests: Iterable[str]) -> list[Path]:
        """Take content out of the store, which is fast, and return the files for the caller to delete, which may be slow."""
        discarded = []
        for digest in digests:
            for path in (self._complete_path(digest), self._partial_path(digest)):
                target = self._directory / f"old-{secrets.token_hex(8)}{_PART}"
                try:
                    path.rename(target)
                except FileNotFoundError:
                    continue
                except OSError:  # a full disk may have no room for the new name
                    path.unlink(missing_ok=True)
                discarded.append(target)
        return discarded

    def sweep(self, needed: Container[str], unused_seconds: float) -> list[str]:
        """Garbage-collect stored files and partial downloads that are not in `needed` and have been unused for
        `unused_seconds`. Return the names of the deleted files.
        """
        cutoff = time.time() - unused_seconds
        removed: list[str] = []
        for path in self._files():
            with suppress(FileNotFoundError):
                if path.name not in needed and path.stat().st_mtime < cutoff:
                    path.unlink()
                    removed.append(path.name)
        return removed

    def _files(self) -> Iterator[Path]:
        return self._directory.iterdir() if self._directory.is_dir() else iter(())

    def _complete_path(self, digest: str) -> Path:
        check_digest(digest)
        return self._directory / digest

    def _partial_path(self, digest: str) -> Path:
        return self._complete_path(digest).with_suffix(_PART)

    def _commit(self, temporary: Path, digest: str, descriptor: int) -> None:
        os.fsync(descriptor)
        temporary.replace(self._complete_path(digest))
        directory_fd = os.open(self._directory, os.O_RDONLY)
        try:
            os.fsync(directory_fd)
        finally:
            os.close(directory_fd)

    def _check_free_space(self, size_bytes: int) -> None:
        disk = self.measure_disk()
        if disk.free - disk.total // RESERVED_DISK_DIVISOR < size_bytes:
            raise _disk_full_error(self._directory, size_bytes)


@contextmanager
def _translate_disk_full(directory: Path) -> Iterator[None]:
    """Translate ENOSPC and EDQUOT into Refused("content.room")."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        raise _disk_full_error(directory) from error


def _disk_full_error(directory: Path, size_bytes: int = 0) -> Refused:
    message = f"not enough disk space for {format_binary_size(size_bytes) or 'more data'} in {directory}"
    return Refused(NO_ROOM, message, hint="free some space on that disk", retry=Retry.LATER)


def _digest_of(path: Path) -> str:
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()

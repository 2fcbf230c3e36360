"""Committed Raft log entries, their size limit, and the error for a failed log write."""

from __future__ import annotations

from dataclasses import dataclass

from stackd.base.errors import Retry, StackdError

MAX_ENTRY_BYTES = 1024 * 1024
"""Maximum size of one Raft log entry, chosen to stay far below the size of the pysyncobj library's replication batches."""

TOO_LARGE = "raft.entry.too_large"


@dataclass(frozen=True, slots=True)
class Entry:
    """A committed log entry. `data` is b"" for the no-op entry that starts a term."""

    index: int
    term: int
    data: bytes


class StorageFailed(StackdError):
    """The Raft log cannot be written (disk full or I/O error). The proposal is not committed and the state is unchanged."""

    def __init__(self, why: str, *, hint: str | None = None) -> None:
        super().__init__("raft.storage_failed", why, hint=hint, retry=Retry.LATER)


def check_entry_size(data: bytes) -> None:
    """Raise StackdError("raft.entry.too_large") if `data` exceeds MAX_ENTRY_BYTES."""
    if len(data) > MAX_ENTRY_BYTES:
        message = f"a Raft entry of {len(data)} bytes exceeds the limit of {MAX_ENTRY_BYTES}"
        raise StackdError(TOO_LARGE, message, hint="change fewer stacks or services at a time")

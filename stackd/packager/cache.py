"""Keeps what has been assembled in the user's cache folder. Only the newest entry of each name stays, so it doesn't grow."""

from __future__ import annotations

import fcntl
import hashlib
import os
from collections.abc import Callable, Iterable
from pathlib import Path

from stackd.util.files import write_atomic

_DIGEST_BYTES = 32


def cache_folder() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "stackd")


def cached(name: str, inputs: Iterable[bytes], create: Callable[[], bytes]) -> bytes:
    """Return what `create` has returned for the same inputs, or call it. Processes take turns. Raises OSError.

    An entry starts with a digest of its inputs and content, so a damaged one is replaced like an outdated one.
    """
    key = b"".join(hashlib.sha256(data).digest() for data in inputs)
    entry = cache_folder() / name
    entry.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with entry.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        stored = entry.read_bytes() if entry.exists() else b""
        data = stored[_DIGEST_BYTES:]
        if stored[:_DIGEST_BYTES] != _digest(key, data):
            data = create()
            write_atomic(entry, _digest(key, data) + data)
    return data


def _digest(key: bytes, data: bytes) -> bytes:
    digest = hashlib.sha256(key)
    digest.update(data)
    return digest.digest()

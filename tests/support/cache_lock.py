"""A lock for the caches in `build/`, which the groups of a test run fill at the same time."""

import contextlib
import fcntl
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def cache_lock(folder: Path) -> Iterator[None]:
    """Wait until no other run fills the folder. The lock file is beside the folder, so the holder may delete the folder."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    with folder.with_name(f"{folder.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield

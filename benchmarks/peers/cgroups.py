"""Removal of the cgroups that a killed peer leaves behind. Unlike its mounts and processes, they outlast its namespaces."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def removing_new_cgroups(pattern: str) -> Iterator[None]:
    """Remove the empty cgroups that appear during the block, in the top-level groups that match `pattern`."""

    def find() -> set[Path]:
        return {group for hierarchy in ("", "*/") for group in Path("/sys/fs/cgroup").glob(f"{hierarchy}{pattern}/**/")}

    before = find()
    try:
        yield
    finally:
        for group in sorted(find() - before, reverse=True):
            with contextlib.suppress(OSError):  # it is in use
                group.rmdir()

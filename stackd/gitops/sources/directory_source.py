"""Turns the readings of a directory, on this manager or another, into the snapshots that its source deploys."""

from __future__ import annotations

import asyncio
from collections.abc import Set
from contextlib import suppress
from typing import Protocol

from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.sources.missing_files import MissingFiles, Reading

CONFIRM_SECONDS = 0.2
"""Time after which the directory is read again if a stack has vanished, because its file may have been half written."""

GRACE_SECONDS = 8.0
"""Time that a file or service must stay missing to count as deleted. Some tools delete a file and then write it slowly."""


class Directory(Protocol):
    """A directory of stack files on some manager."""

    async def read(self) -> Reading:
        """Load the stacks as they are now. Raises StackdError if the directory, its disk or its manager is away."""
        ...

    async def changed(self) -> None:
        """Wait until the directory may have changed."""
        ...

    async def close(self) -> None: ...


class DirectorySource:
    """Reads a directory for the sync loop, and keeps the stacks whose files are missing only briefly."""

    def __init__(self, directory: Directory, grace_seconds: float = GRACE_SECONDS) -> None:
        self._directory = directory
        self._stacks: Set[str] = frozenset()
        self._missing = MissingFiles(grace_seconds)
        self._read_again_at: float | None = None

    async def snapshot(self) -> SourceSnapshot:
        self._read_again_at = None
        found = await self._directory.read()
        if not found.snapshot.problems and not self._stacks <= found.snapshot.stack_names():
            await asyncio.sleep(CONFIRM_SECONDS)
            found = await self._directory.read()
        if not found.snapshot.problems:
            self._stacks = frozenset(found.snapshot.stack_names())
        now = asyncio.get_running_loop().time()
        completed = self._missing.complete(found, now)
        self._read_again_at = self._missing.next_deadline(now)
        return completed

    async def changed(self) -> None:
        """Wait until the directory may have changed, or a missing file's grace period ends."""
        with suppress(TimeoutError):
            async with asyncio.timeout_at(self._read_again_at):
                await self._directory.changed()

    async def close(self) -> None:
        await self._directory.close()

"""Compares this node's volumes with what the cluster expects of them, marks them, and collects them for the manager.

A mark is written only where the disk agrees with the cluster's record, so the evidence of a mismatch is never overwritten.

The last writers of every copy are saved with the expectations, and those of a volume also beside its files. A restored cluster
may send earlier ones, so the later ones always stay (`engine.slots.volumes.last_writers`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable

from msgspec.structs import replace

from stackd.agent.executor.host_folders import FolderKind
from stackd.agent.mirrors.volumes import NodeVolumes
from stackd.agent.tasks.state_store import TaskStateStore
from stackd.base.errors import StackdError, TaskFault
from stackd.engine.state.values.data_identity import DiskState, ExpectedCopy, FoundCopy, find_mismatch, later_writers
from stackd.engine.state.values.filesystems import Filesystem
from stackd.engine.state.volumes.persistent_volumes import is_folder, is_generated_name, names_overlap
from stackd.util.retry import wait_event

log = logging.getLogger(__name__)

SCAN_INTERVAL_SECONDS = 20.0
"""Interval at which the volumes are inspected, to notice those that were deleted or copied here by hand."""

SCAN_TIMEOUT_SECONDS = 5.0
"""Time limit of an inspection, so that a hung disk or Docker Engine doesn't keep the agent from connecting."""

UNMARKED_MAX = 500
"""Maximum number of unmarked volumes that a node's description lists. A node with more says that it can't tell."""


class VolumeInventory:
    """The volumes of one node. What the cluster expects is kept in `store`, so that it is also checked without a manager."""

    def __init__(self, volumes: NodeVolumes, store: TaskStateStore, is_in_use: Callable[[str], bool]) -> None:
        self.unmarked: tuple[str, ...] | None = ()
        """The names of the volumes without a mark, among which are the external ones. None if they can't be listed."""
        self._marked: set[str] = set()
        self._is_in_use = is_in_use
        self._volumes = volumes
        self._store = store
        self._expected = {one.name: one for one in store.load_volumes()}
        self._due = asyncio.Event()
        self._reported: list[FoundCopy] | None = None
        self._unsent: tuple[FoundCopy, ...] | None = None

    def expect(self, copies: tuple[ExpectedCopy, ...]) -> None:
        """Replace what the cluster expects, and report the volumes again."""
        if not (copies or self._expected or self._reported):
            return
        known = {name: one.writers for name, one in self._expected.items()}
        copies = tuple(replace(one, writers=later_writers(one.writers, known.get(one.name))) for one in copies)
        self._expected = {one.name: one for one in copies}
        self._reported = self._unsent = None
        self._due.set()
        try:
            self._store.save_volumes(copies)
        except OSError as error:  # the manager sends them again in every session
            log.warning("failed to save the list of expected volumes: error=%s", error)

    def scan_soon(self) -> None:
        self._due.set()

    def is_disputed(self, names: Iterable[str]) -> bool:
        """Return True if a user still has to decide whether any of these copies holds the data to keep."""
        disputed = [name for name, expected in self._expected.items() if expected.is_disputed]
        return any(names_overlap(name, other) for name in names for other in disputed)

    async def check(self, names: Iterable[str]) -> None:
        """Raise TaskFault unless the volumes hold the data that the cluster has recorded for them."""
        if not (expected := {name: self._expected[name] for name in names if name in self._expected}):
            return
        try:
            copies = await self._find(expected)
        finally:
            self._due.set()
        for found in copies:
            if mismatch := find_mismatch(expected[found.name], found):
                kind = "host folder" if is_folder(found.name) else "volume"
                raise TaskFault("agent.volume.mismatch", f"{kind} {found.name} {mismatch}", hint="run `stackd status`")

    async def absent(self, names: Iterable[str]) -> tuple[str, ...]:
        """Return those of the volumes that this node doesn't have, and isn't expected to. Raises TaskFault."""
        unknown = [name for name in names if name not in self._expected and "{{" not in name]
        return tuple(one.name for one in await self._find(unknown) if one.state is DiskState.ABSENT) if unknown else ()

    async def _find(self, names: Collection[str], *, with_marked: bool = False) -> list[FoundCopy]:
        """Describe volumes and host folders. A folder belongs to the user, so it has no mark."""
        found = await self._volumes.find_volumes([name for name in names if not is_folder(name)], with_marked=with_marked)
        for path in filter(is_folder, names):
            folder = await self._volumes.find_folder(path)
            state = DiskState.ABSENT if folder.kind is FolderKind.ABSENT else DiskState.OPAQUE
            filesystem = folder.filesystem
            if folder.mount_point and path in self._expected and self._expected[path].accepts_blank_disk:
                filesystem = Filesystem(mount_point=folder.mount_point)
            found.append(FoundCopy(name=path, state=state, filesystem=filesystem, real_path=folder.real_path))
        return found

    async def first_report(self, *, can_inspect: bool) -> tuple[FoundCopy, ...] | None:
        """Return the volumes for the start of a session, or None if they can't be inspected now."""
        self._reported = self._unsent = None
        if can_inspect:
            await self._scan(marks=False)
        return self.take_report()

    def take_report(self) -> tuple[FoundCopy, ...] | None:
        """Return the volumes if the manager doesn't know their present state, else None."""
        report, self._unsent = self._unsent, None
        return report

    async def run(self, on_change: Callable[[], None]) -> None:
        """Inspect and mark the volumes during one session, until cancelled. `on_change` is called when there is a report."""
        while True:
            before = self.unmarked
            await self._list_unmarked()
            if self.unmarked != before:
                on_change()
            await wait_event(self._due, SCAN_INTERVAL_SECONDS)
            self._due.clear()
            await self._scan(marks=True)
            if self._unsent is not None:
                on_change()

    async def _list_unmarked(self) -> None:
        try:
            async with asyncio.timeout(SCAN_TIMEOUT_SECONDS):
                names = await self._volumes.list_volumes()
        except TimeoutError:
            names = None  # a volume plugin hangs
        except (StackdError, OSError) as error:
            log.debug("failed to list the volumes: error=%r", error)
            return
        if names is None:
            self.unmarked = None
            return
        unmarked = sorted(name for name in names if name not in self._marked and not is_generated_name(name))
        self.unmarked = tuple(unmarked) if len(unmarked) <= UNMARKED_MAX else None

    async def _scan(self, *, marks: bool) -> None:
        expected = self._expected
        try:
            async with asyncio.timeout(SCAN_TIMEOUT_SECONDS):
                copies = await self._find(expected, with_marked=True)
        except (StackdError, OSError) as error:  # TimeoutError is an OSError
            log.debug("failed to inspect the volumes: error=%r", error)
            return
        if marks:
            copies = [await self._mark(expected[one.name], one) if one.name in expected else one for one in copies]
        copies = [await self._with_writers(expected[one.name], one) if one.name in expected else one for one in copies]
        copies = [replace(one, is_in_use=self._is_in_use(one.name)) for one in copies]
        self._marked = {one.name for one in copies if one.mark is not None}
        timeless = [replace(one, written_at=0) for one in copies]  # a write alone is no reason for a report
        if expected is self._expected and timeless != self._reported:
            self._reported, self._unsent = timeless, tuple(copies)

    async def _with_writers(self, expected: ExpectedCopy, found: FoundCopy) -> FoundCopy:
        """Add the saved last writers to a copy's report if they are the later ones, and put them beside a volume's files."""
        writers = expected.writers
        if writers is None or not writers.follows(found.writers):
            return found
        if found.state is DiskState.ABSENT or find_mismatch(expected, found):
            return found  # they have written to other data
        try:
            if found.mark is not None:
                async with asyncio.timeout(SCAN_TIMEOUT_SECONDS):
                    await self._volumes.record_writers(found.name, writers)
        except (StackdError, OSError) as error:
            log.warning("failed to write the last writers of a volume: volume=%s error=%s", found.name, error)
        return replace(found, writers=writers)

    async def _mark(self, expected: ExpectedCopy, found: FoundCopy) -> FoundCopy:
        """Write the mark that the cluster asks for, unless the disk contradicts the record or is ahead of it."""
        mark = expected.mark
        if mark is None or mark == found.mark or found.state not in (DiskState.EMPTY, DiskState.FILLED):
            return found
        if find_mismatch(expected, found) or (found.mark is not None and found.mark.follows(mark)):
            return found
        try:
            await self._volumes.mark_volume(found.name, mark)
        except (StackdError, OSError) as error:
            log.warning("failed to write the identity of a volume: volume=%s error=%s", found.name, error)
            return found
        return replace(found, mark=mark)

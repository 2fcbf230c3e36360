"""A node's volumes as the rest of the agent sees them: the executor's, and those in mirrors.

A mirrored volume that can't be read here is neither absent nor empty. Asking for it raises TaskFault, and listings omit it.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from pathlib import Path

import msgspec

from stackd.agent.executor import file_changes
from stackd.agent.executor.base import VolumeBackend
from stackd.agent.executor.host_folders import FoundFolder, has_files_at
from stackd.agent.executor.volume_files import DATA, MARK, WRITERS
from stackd.agent.executor.volume_marks import describe_volume, write_writers
from stackd.agent.mirrors import places
from stackd.agent.mirrors.helper import steps
from stackd.agent.mirrors.helper.client import in_helper
from stackd.agent.mirrors.table import LocalMirror, MirrorTable, unavailable
from stackd.base.errors import StackdError, TaskFault
from stackd.base.formatting import format_binary_size
from stackd.engine.state.values.data_identity import DataIdentity, FoundCopy, LastWriters
from stackd.engine.state.values.write_checks import DataBaseline, WatchedData, WriteVerdict
from stackd.util.shielding import in_thread

log = logging.getLogger(__name__)

NO_ROOM = "agent.mirror.no_room"

LISTING_SECONDS = 3.0
"""Time after which a listing goes on without a mirror, which may have frozen just now."""


class NodeVolumes:
    """Implements `VolumeBackend` on top of the executor's `plain` volumes."""

    def __init__(self, plain: VolumeBackend, table: MirrorTable) -> None:
        self.plain = plain
        self.table = table

    @property
    def directory(self) -> str:
        return self.plain.directory

    def is_mirrored(self, name: str) -> bool:
        return name in self.table.mirrored_names()

    def _are_plain(self, names: Iterable[str]) -> bool:
        return self.table.mirrored_names().isdisjoint(names)

    async def has_files(self, name: str, path: str) -> bool:
        if not self.is_mirrored(name):
            return await self.plain.has_files(name, path)
        return await has_files_at(await self.volume_folder(name), path)

    async def volume_folder(self, name: str, *, make: bool = False) -> Path | None:
        """Return a volume's directory. That of a mirrored one is inside the mirror, where its parent is writable too."""
        if not self.is_mirrored(name):
            return await self.plain.volume_folder(name, make=make)
        _, root = self.table.serving(name)
        return root / steps.VOLUMES / name / DATA

    async def mounted_folder(self, name: str) -> Path | None:
        return await self.plain.mounted_folder(name)

    async def find_folder(self, path: str) -> FoundFolder:
        return await self.plain.find_folder(path)

    async def find_volumes(
        self, names: Collection[str], *, with_marked: bool = False, without: Collection[str] = ()
    ) -> list[FoundCopy]:
        """Describe volumes. A mirrored one must be among `names`, so that a node reports none that isn't expected of it."""
        mirrored = self.table.mirrored_names()
        others = [name for name in names if name not in mirrored]
        found = await self.plain.find_volumes(others, with_marked=with_marked, without={*mirrored, *without})
        inspect = self._inspect_or_omit if with_marked else self._inspect
        for copies in await asyncio.gather(*map(inspect, self._by_mirror(mirrored.intersection(names)))):
            found += copies
        if self.table.mirrored_names() != mirrored:
            raise unavailable("a volume has joined or left a mirror during its inspection")
        return sorted(found, key=lambda copy: copy.name)

    def _by_mirror(self, names: Iterable[str]) -> Iterable[list[str]]:
        """Group mirrored volumes, so that one helper reads all that are bound from a mirror."""
        groups: defaultdict[str | None, list[str]] = defaultdict(list)
        for name in sorted(names):
            mirror = self.table.mirror_of(name)
            groups[mirror.name if mirror is not None and name in mirror.bound else None].append(name)
        return groups.values()

    async def _inspect(self, names: list[str]) -> list[FoundCopy]:
        mirror, root = self.table.serving(names[0])
        async with mirror.lookups.block():
            found = await in_helper(steps.read_volumes, str(root), names)
        return [describe_volume(name, files) for name, files in zip(names, found, strict=True)]

    async def _inspect_or_omit(self, names: list[str]) -> list[FoundCopy]:
        try:
            async with asyncio.timeout(LISTING_SECONDS):
                return await self._inspect(names)
        except (StackdError, OSError) as error:
            log.debug("leaving out mirrored volumes: volumes=%s error=%r", ",".join(names), error)
            return []

    async def list_volumes(self) -> list[str] | None:
        names = await self.plain.list_volumes()
        mirrored = self.table.mirrored_names()
        return None if names is None else [name for name in names if name not in mirrored]

    async def take_baseline(self, watched: WatchedData) -> DataBaseline | None:
        if self._are_plain(watched.names):
            return await self.plain.take_baseline(watched)
        return await file_changes.take_baseline(self, watched)

    async def find_writes(self, baseline: DataBaseline) -> WriteVerdict:
        if self._are_plain(baseline.names):
            return await self.plain.find_writes(baseline)
        return await file_changes.find_writes(self, baseline)

    async def mark_volume(self, name: str, mark: DataIdentity) -> None:
        if self.is_mirrored(name):
            await self._write_beside(name, MARK, msgspec.json.encode(mark))
        else:
            await self.plain.mark_volume(name, mark)

    async def record_writers(self, name: str, writers: LastWriters) -> None:
        """Store the last writers beside a volume's files, if it exists. Raises TaskFault or OSError."""
        if self.is_mirrored(name):
            await self._write_beside(name, WRITERS, msgspec.json.encode(writers))
        elif (folder := await self.plain.volume_folder(name)) is not None:
            await asyncio.to_thread(write_writers, folder, writers)

    async def _write_beside(self, name: str, file: str, data: bytes) -> None:
        mirror, root = self.table.serving(name)
        async with mirror.lookups.block():
            await in_helper(steps.write_file, str(root / steps.VOLUMES / name / file), data)

    async def remove_volume(self, name: str) -> None:
        """Delete the executor's volume, and data that a mirror no longer lists. A listed volume goes only with its mirror."""
        mirror = self.table.mirror_of(name)
        is_primary = mirror is not None and mirror.order is not None and mirror.order.primary == self.table.node_id
        if is_primary or (mirror is not None and name in mirror.bound):
            raise unavailable(f"volume {name} is still in its mirror")
        for other in list(self.table.mirrors.values()):
            if other.is_chosen and other.root is not None and name in other.inside and name not in other.incoming:
                async with other.changing, other.lookups.block():
                    await in_helper(steps.discard, str(other.root), steps.VOLUMES, name)
                other.due.set()
        await self.plain.remove_volume(name)
        if mirror is None:
            await self.table.memberships.set(name, None)

    async def forget(self, name: str) -> None:
        """Make a volume's name an ordinary one again, which is absent unless the executor has data for it."""
        place = self.place_of(name)
        if await asyncio.to_thread(places.is_blocked, place):
            try:
                await self.plain.remove_volume(name)
            except TaskFault:  # a stopped container still names it; without a mark, it passes for no recorded data
                await in_thread(lambda: places.unblock(place))
        await self.table.memberships.set(name, None)

    async def check_binds(self, names: Collection[str], *, writes: bool = False) -> None:
        """Raise TaskFault unless the mirrored ones among a task's volumes are bound right now.

        With `writes`, also wait for a write to each mirror. A primary that was paused may not know yet that it is deposed.
        """
        for name in sorted(self.table.mirrored_names().intersection(names)):
            mirror, root = self.table.serving(name)
            if name not in await asyncio.to_thread(places.bound_volumes, root):
                mirror.due.set()
                raise unavailable(f"volume {name} has to be mounted from its mirror again")
            if not writes:
                continue
            try:
                async with mirror.lookups.block():
                    await in_helper(steps.write_through, str(root))
            except OSError as error:
                raise unavailable(f"cannot write to the mirror of volume {name}: {error}") from error

    @asynccontextmanager
    async def transferring(self, names: Iterable[str]) -> AsyncIterator[None]:
        """Run a backup or restore, which ends with TaskFault if one of its volumes moves or its mirror leaves this node."""
        async with AsyncExitStack() as blocks:
            for name in names:
                await blocks.enter_async_context(self.table.transfers(name).block())
            yield

    @asynccontextmanager
    async def staged(self, name: str, fresh: Path) -> AsyncIterator[str]:
        """Copy restored files into a volume's mirror, beside its present ones, and yield their path for `exchange`."""
        mirror, root = self.table.serving(name)
        try:
            async with mirror.changing:
                await in_helper(steps.clean, str(root))
                await check_room_inside([fresh], root, f"the restored data of volume {name}, beside the present data,")
                yield await in_helper(steps.stage_files, str(root), str(fresh))
        finally:
            mirror.due.set()  # which cleans up

    async def exchange(self, name: str, staged: str, fresh: Path, keep: Callable[[], None]) -> None:
        """Give an unused mirrored volume its `staged` files atomically, after its present ones have replaced `fresh`.

        Calls `keep` once `fresh` has the previous data, if there was any.
        """
        mirror, root = self.table.serving(name)
        await check_room_outside(root, [name], fresh)
        await in_helper(steps.keep_outside, str(root), name, str(fresh.parent))
        if await asyncio.to_thread(places.has_files, fresh.parent):
            keep()
        await in_thread(lambda: places.unbind(root, name))
        await in_helper(steps.swap_files, str(root), name, staged)
        await self.bind(mirror, root, name)

    def place_of(self, name: str) -> Path:
        """Return the executor's directory of a volume, whether or not it exists. Raises TaskFault."""
        if not self.plain.directory:
            raise unavailable(f"cannot find the directory of volume {name}: no local Docker Engine has answered")
        return Path(self.plain.directory, name)

    async def bind(self, mirror: LocalMirror, root: Path, name: str) -> None:
        """Mount a mirrored volume over the executor's directory, after moving aside what that has."""
        await in_thread(lambda: places.unbind(root, name))  # half of a bind may be left
        place = await self.clear_place(name)
        await in_helper(steps.bind, str(root), name, str(place))
        mirror.bound |= {name}

    async def clear_place(self, name: str) -> Path:
        """Leave a blocked directory for a volume that the executor knows, and return it."""
        place = self.place_of(name)
        if await asyncio.to_thread(places.has_files, place):
            folder = await self.new_spare(name)
            await in_thread(lambda: places.move_files(place, folder))
            log.warning("moved a plain volume aside for a mirrored one: volume=%s to=%s", name, folder.parent.name)
        await self.make_plain(name)  # later, Docker would fail to change the owner of the bound directory
        await in_thread(lambda: places.block(place))
        return place

    async def make_plain(self, name: str) -> Path:
        """Return the files of the executor's own volume, which is created if it is missing or blocked."""
        place = self.place_of(name)
        await in_thread(lambda: places.unblock(place))
        folder = await self.plain.volume_folder(name, make=True)
        assert folder is not None
        return folder

    async def new_spare(self, name: str) -> Path:
        """Return the empty directory of a volume that can keep the data which `name` had. An interrupted move's is reused."""
        first = f"{name}.before-mirror-{time.strftime('%Y%m%d', time.gmtime())}"
        for number in count(1):
            spare = first if number == 1 else f"{first}-{number}"
            if not await asyncio.to_thread(places.has_files, self.place_of(spare)):
                return await self.make_plain(spare)
        raise AssertionError


async def check_room_inside(folders: Iterable[Path], root: Path, what: str) -> None:
    needed, free = await in_helper(steps.measure, [str(folder) for folder in folders], str(root))
    if needed > free:
        message = f"{what} needs {format_binary_size(needed)}, but the mirror has {format_binary_size(free) or 'nothing'} free"
        raise TaskFault(NO_ROOM, message, hint="raise `x-stackd.volumes.mirror`")


async def check_room_outside(root: Path, names: Collection[str], target: Path) -> None:
    needed, free = await in_helper(steps.measure, [str(root / steps.VOLUMES / name) for name in names], str(target))
    if needed > free:
        message = (
            f"a copy of {', '.join(names)} outside the mirror needs {format_binary_size(needed)}, "
            f"but the disk of {target} has {format_binary_size(free) or 'nothing'} free"
        )
        raise TaskFault(NO_ROOM, message, hint="free some space on that disk")

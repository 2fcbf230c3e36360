"""Volume directories and restic in memory, under the agent's real code for backups, restores and moves."""

import asyncio
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

from stackd.agent.options import HostOptions
from stackd.backup.restic import SnapshotResult
from stackd.backup.restic_errors import failure
from stackd.backup.snapshots import Snapshot
from tests.support.simulator.host import FakeVolume
from tests.support.simulator.loop import VirtualClock

COPY_SECONDS = 1.5
"""The time to read or write a volume, so that a move is still under way when the next operation starts."""


class Stored(NamedTuple):
    """A snapshot with what it really holds. `era` counts the restores and rebuilds of the cluster before it was made."""

    snapshot: Snapshot
    rows: tuple[int, ...]
    era: int


class MemoryTarget:
    """A backup target with the interface of `Restic`. `forgotten` has each deleted snapshot, with the newest at that time."""

    def __init__(self):
        self.stored, self.forgotten = {}, []
        self.pointers = []
        self.era = 0
        self.is_reachable = True
        self._clock = VirtualClock()

    def replacements(self):
        """Return the names to patch, so that agents use this target and the simulated disks."""
        return {
            "tests.support.simulator.node.HostOptions": partial(HostOptions, cache=Path("unused")),
            "tests.support.simulator.executor.FakeVolumes.volume_folder": _volume_folder,
            "stackd.agent.mirrors.volumes.write_writers": lambda *_: None,  # the agent's saved state has them too
            "stackd.agent.node_describer.is_installed": lambda: True,
            "stackd.backup.restic.Restic": lambda *_: nullcontext(self),
            "stackd.agent.volumes.requests.time": SimpleNamespace(time_ns=self._clock.now),
            "stackd.agent.volumes.backups._restore_into": MemoryTarget._restore_into,
            "stackd.agent.volumes.backups._exchange": _exchange,
        }

    async def open(self, seconds=0.1):
        await asyncio.sleep(seconds)
        if not self.is_reachable:
            raise failure("no route to host")

    async def back_up(self, folder, label, tags, parent="", **_):
        at, rows = self._clock.now(), folder.volume.rows
        await self.open(COPY_SECONDS)
        name = f"{len(self.stored) + len(self.forgotten):08x}"
        self.stored[name] = Stored(Snapshot(id=name, at=at, tree=str(hash(rows)), tags=tags, label=label), rows, self.era)
        changed = parent not in self.stored or self.stored[parent].rows != rows
        return SnapshotResult(snapshot=name, size_bytes=len(rows), added_bytes=0, changed=changed)

    async def snapshots(self, label):
        await self.open()
        return tuple(
            one for one in (*(one.snapshot for one in self.stored.values()), *self.pointers) if label in ("", one.label)
        )

    def urgently(self):
        return nullcontext()

    async def add_pointer(self, label, tags):
        await self.open()
        self.pointers.append(Snapshot(id=f"p{len(self.pointers)}", at=self._clock.now(), tags=tags, label=label))

    async def expire(self, _label, names):
        await self.forget(*names)

    async def forget(self, *names):
        newest = next(reversed(self.stored.values()))
        self.forgotten += [(self.stored.pop(name), newest) for name in names]

    async def _restore_into(self, name, folder):
        await self.open(COPY_SECONDS)
        if name not in self.stored:
            raise failure("no matching ID found")
        folder.volume.rows = self.stored[name].rows
        return len(folder.volume.rows)


class _Folder(NamedTuple):
    volume: FakeVolume

    def iterdir(self):
        return iter(self.volume.rows)

    def with_name(self, _staging):
        return SimpleNamespace(mkdir=lambda **_: None, exists=lambda: True)


async def _volume_folder(backend, name, *, make=False):
    volume = backend.volumes.setdefault(name, FakeVolume()) if make else backend.volumes.get(name)
    return volume and _Folder(volume)


def _exchange(present, fresh, on_moved):
    present.volume.rows, fresh.volume.rows = fresh.volume.rows, present.volume.rows
    on_moved()

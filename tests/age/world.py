"""One simulated node whose calendar can skip ahead, and whose stand-ins keep no history, so that all growth is stackd's."""

import asyncio
import hashlib
import sys
from contextlib import ExitStack, asynccontextmanager
from itertools import count
from unittest import mock

from msgspec.structs import replace

from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE
from stackd.base.time import DAY, HOUR
from stackd.engine.admit.inputs import SetImages
from stackd.engine.state.values import SYSTEM, PushedImage
from stackd.gitops.reader import StackReader
from stackd.manager.volumes.backup_scheduler import VolumeBackupScheduler
from stackd.manager.volumes.backups import VolumeBackups
from stackd.manager.volumes.surveys import TargetSurveyor
from tests.explore import virtual_cli
from tests.explore.data.storage import MemoryTarget
from tests.explore.shapes import Shape
from tests.explore.simulated import MemoryRepository, SimulatedWorld
from tests.explore.world import Command
from tests.support.builders.planned_source import text_tree
from tests.support.simulator.host import behaviour_of
from tests.support.simulator.loop import VirtualClock

_UNCACHED_STREAMS = {
    "click.utils._default_text_stdout": lambda: sys.stdout,
    "click.utils._default_text_stderr": lambda: sys.stderr,
}
"""Click keeps every stream that it has written to. Here, commands share the daemon's process, and each has its own streams."""


class _NewestCommit(MemoryRepository):
    def __init__(self):
        super().__init__()
        self._numbers, self._reader = count(), StackReader({})
        self._pushes = asyncio.Queue()
        self.reader.changed = lambda _: self._pushes.get()

    def push(self, files):
        commit = hashlib.sha1(b"%d" % next(self._numbers)).hexdigest()
        self._newest = self._reader.read(text_tree(files), "ops").snapshot(commit)
        self._pushes.put_nowait(commit)

    def _snapshot(self, *_):
        return self._newest


class _Target(MemoryTarget):
    async def forget(self, *names):
        for name in names:
            self.stored.pop(name, None)
            self.forgotten.append(None)  # only its length is used, to name snapshots

    async def prune(self):
        await self.open()


class AgeingWorld(SimulatedWorld):
    def __init__(self, seed):
        super().__init__(Shape("years", has_route=True), seed)
        del self.cluster.nodes[1:]
        self.host = self.cluster.nodes[0].host
        self.host.behaviour_of, self.host.watchers, self.host.exit_watchers = behaviour_of, [], []
        features = (*self.host.description.features, CLUSTER_NETWORKS_FEATURE)
        self.host.description = replace(self.host.description, features=features)
        self.target = _Target()
        self._git = _NewestCommit()
        self._skipped = 0

    @asynccontextmanager
    async def running(self):
        elapsed = VirtualClock.elapsed
        with ExitStack() as patches:
            patches.enter_context(mock.patch.object(VirtualClock, "elapsed", lambda clock: elapsed(clock) + self._skipped))
            for name, value in (self.target.replacements() | _UNCACHED_STREAMS).items():
                patches.enter_context(mock.patch(name, value))
            async with super().running():
                yield self

    def _wire_manager(self, writer, clock):
        backups = VolumeBackups(lambda: writer.view, writer.execute, self.cluster.key, self._manager.session)
        own = VolumeBackupScheduler(writer, backups, clock), TargetSurveyor(writer, backups)
        return (*super()._wire_manager(writer, clock), *(one.controller for one in own))

    def _on_entry(self, writer, changes):
        self._routes.notice(changes)

    def skip_to(self, day, hour):
        """Advance every clock but the event loop's, as a suspend does. No process restarts, and no connection breaks."""
        self._skipped += max(0, day * DAY + hour * HOUR - VirtualClock().elapsed())

    def drop_history(self):
        """Discard what only the simulator keeps."""
        self.cluster.require_equal_states()
        entries = self.cluster.log.entries
        entries[:-100] = [None] * (len(entries) - 100)
        for record in self.host.starts, self.host.prefetched, self.cluster.decided:
            record.clear()

    async def stackd(self, *arguments):
        """Run a command that must succeed."""
        async with asyncio.timeout(600):
            await virtual_cli.run_command(command := Command(arguments), self)
        assert command.exit_code == 0, f"{command} failed:\n{command.output}"

    async def push_image(self, name):
        image = PushedImage(name=f"docker.io/library/{name}", content="0" * 64, size_bytes=1, pushed_at=VirtualClock().now())
        await self._manager.writer.execute(SetImages(images=(image,), principal=SYSTEM))

    def images(self, service):
        return [one.image for one in self.host.containers.values() if one.running and one.slot.startswith(f"{service}.")]

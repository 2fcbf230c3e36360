"""Keeps one sync loop running on the leader for each source that isn't suspended, and passes users' requests to them."""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Mapping, Set
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.errors import NotFound, Refused, StackdError, Unavailable
from stackd.base.time import SECOND, Clock, Duration, Instant
from stackd.engine.admit.inputs import SuspendSource
from stackd.engine.admit.precondition import Precondition
from stackd.engine.state.host_policy import EVERYTHING
from stackd.engine.state.model import Source
from stackd.engine.state.model.builds import Build, BuildState
from stackd.engine.state.releases.stack_needs import order_state
from stackd.engine.state.sources.cluster_file_entries import managing_source
from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.store import Changes
from stackd.engine.state.values import SYSTEM, SourceKind
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.core.writer import Writer
from stackd.manager.sources.options import Reread, SyncOptions
from stackd.manager.sources.watching.self_healing import healing_delay
from stackd.manager.sources.watching.watcher import SourceWatcher
from stackd.util.retry import wait_event

log = logging.getLogger(__name__)

START_TIMEOUT_SECONDS = 15.0
"""Maximum time that a user's sync waits for a new leader to start polling. That first waits for its own agent."""

RESUME_SECONDS = 1.0
"""Minimum delay between attempts to end a timed suspension, so that a full disk does not cause a busy loop."""


class _Poller(NamedTuple):
    """A running sync loop, and the configuration with which its reader was opened."""

    source: Source
    watcher: SourceWatcher
    task: asyncio.Task[None]


class SyncController(ABC):
    """Starts, wakes and stops the sync loops. A subclass supplies what depends on the host. Call `follow` before `run`."""

    _writer: Writer

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._pollers: dict[str, _Poller] = {}
        self._triggers: dict[str, object] = {}
        self._group: asyncio.TaskGroup | None = None
        self._lock = asyncio.Lock()
        self._started = asyncio.Event()
        self._stopped = asyncio.Event()

    @abstractmethod
    def create_watcher(self, source: Source) -> SourceWatcher:
        """Open a source on this host. If that fails, return a watcher that reports the error."""

    @abstractmethod
    async def remove_mirrors(self, kept: Set[str]) -> None:
        """Delete this host's copies of all sources that aren't `kept`."""

    def follow(self, writer: Writer) -> None:
        self._writer = writer
        writer.listen(self._notice_builds)

    async def run(self) -> None:
        """Keep the sync loops in line with the stored sources, until cancelled or stopped."""
        try:
            async with asyncio.TaskGroup() as self._group:
                try:
                    while not self._stopped.is_set():
                        seen = self._writer.applied.index
                        await self._reconcile_pollers()
                        self._started.set()
                        await self._resume_due()
                        await self._wait_for_change(seen)
                finally:
                    self._group = None
        finally:
            self._started.clear()
            self._pollers = {}

    async def sync_now(
        self,
        source: str,
        *,
        approve_prune: bool,
        adopt: bool,
        takes_volumes: bool = False,
        insist: bool,
        abandoned: tuple[str, ...] = (),
        precondition: Precondition | None = None,
        reread: Reread | None = None,
    ) -> None:
        """Poll a source now, or with "" all but previews. Raises NotFound, Refused if it is suspended, or the poll's error."""
        known = self._writer.view.sources.get(source)
        if known is not None and known.suspension is not None:
            raise Refused("source.suspended", known.suspension.describe(source), hint=f"run `stackd source resume {source}`")
        if not await wait_event(self._started, START_TIMEOUT_SECONDS):
            raise _not_polling()
        options = SyncOptions(
            force=insist,
            approve_prune=approve_prune,
            adopt=adopt,
            takes_volumes=takes_volumes,
            abandoned=abandoned,
            precondition=precondition,
            reread=reread,
        )
        earlier = {row.id for row in revisions_of(self._writer.view, source)}
        has_cluster_file = managing_source(self._writer.view) is not None
        try:
            await self._sync(source, options)
        except Unavailable as error:  # a cluster file that changes the allowlist restarts its own poller
            if error.code != "source.changing" or not has_cluster_file:
                raise
            deployed = {row.label for row in revisions_of(self._writer.view, source) if row.id not in earlier}
            if precondition is None or precondition.commit not in deployed:  # a plan that was carried out is stale
                await self._sync(source, options)

    def last_snapshot(self, source: str) -> SourceSnapshot | None:
        """Return what a source's last successful poll has read, if this manager has polled it."""
        poller = self._pollers.get(source)
        return poller.watcher.snapshot if poller is not None else None

    def last_polls(self) -> Mapping[str, Instant]:
        """Return the time at which each source was last polled."""
        return {name: poller.watcher.polled_at for name, poller in self._pollers.items() if poller.watcher.polled_at}

    def healing_delay(self, stack: str) -> Duration:
        """Return the time after which `self_heal` undoes changes by hand in a stack, or 0 if it doesn't."""
        view = self._writer.view
        row = view.stacks.get(stack)
        if row is None or (source := view.sources.get(row.owner.source)) is None:
            return Duration(0)
        poller = self._pollers.get(source.name)
        if poller is None or poller.watcher.snapshot is None:
            return Duration(0)
        return healing_delay(source, row, poller.watcher.snapshot)

    def sources_in_grace(self) -> list[str]:
        """Return the directory sources that hold changes back until a grace period ends."""
        return [name for name, poller in self._pollers.items() if poller.watcher.is_in_grace]

    async def stop_sources(self) -> None:
        """Stop all sync loops for good, and wait until their polls have ended."""
        self._stopped.set()
        async with self._lock:
            await self._stop(set(self._pollers))

    async def _sync(self, source: str, options: SyncOptions) -> None:
        """Poll the selected sources. The first error is raised after all have been polled."""
        await self._reconcile_pollers()
        if self._group is None or self._stopped.is_set():
            raise _not_polling()
        if source:
            watchers = [poller.watcher for name, poller in self._pollers.items() if name == source]
        else:
            watchers = [poller.watcher for poller in self._pollers.values() if poller.source.preview_of is None]
        if source and not watchers:
            raise NotFound("source.not_found", f'source "{source}" not found', hint="run `stackd source ls` to list sources")
        errors: list[StackdError] = []
        for watcher in watchers:
            try:
                await watcher.sync_now(options)
            except StackdError as error:
                errors.append(error)
        if errors:
            raise errors[0]

    async def _reconcile_pollers(self) -> None:
        """Replace the pollers whose configuration has changed, and wake those whose commit may now go further."""
        async with self._lock:
            earlier, self._triggers = self._triggers, _triggers(self._writer.view)
            for name, poller in self._pollers.items():
                if earlier.get(name) != self._triggers.get(name):
                    poller.watcher.wake()
            wanted = {source.name: source for source in active_sources(self._writer.view)}
            polled = {name: poller.source for name, poller in self._pollers.items()}
            if wanted == polled and self._started.is_set():
                return
            await self._stop({name for name in polled if polled[name] != wanted.get(name)})
            if self._group is None or self._stopped.is_set():
                return
            for name, source in wanted.items():
                if name not in self._pollers and name in self._writer.view.sources:
                    watcher = self.create_watcher(source)
                    task = self._group.create_task(watcher.run(), name=f"source {name}")
                    self._pollers[name] = _Poller(source, watcher, task)
            await self.remove_mirrors({source.name for source in self._writer.view.sources.values()})

    async def _stop(self, names: Set[str]) -> None:
        tasks = [self._pollers.pop(name).task for name in sorted(names)]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _notice_builds(self, changes: Changes) -> None:
        for row in changes.puts:
            if not isinstance(row, Build) or not row.is_current or row.source not in self._pollers:
                continue
            may_change_bases = row.state is BuildState.FAILED and row.fallback_images
            if row.images or may_change_bases:
                self._pollers[row.source].watcher.wake()

    async def _resume_due(self) -> None:
        """Resume the sources whose suspension has expired. A failed write is retried on the next pass."""
        now = self._clock.now()
        for name in [name for name, until in _resume_times(self._writer.view).items() if until <= now]:
            try:
                await self._writer.submit(SuspendSource(name=name, principal=SYSTEM, resume=True))
            except StackdError as error:
                log.info("failed to resume source: source=%s code=%s", name, error.code)

    async def _wait_for_change(self, seen: int) -> None:
        """Wait until an entry after the index `seen` is applied, a timed suspension ends, or the controller is stopped."""
        due = min(_resume_times(self._writer.view).values(), default=None)
        seconds = None if due is None else max(RESUME_SECONDS, (due - self._clock.now()) / SECOND)
        changed = asyncio.ensure_future(self._writer.applied.wait_past(seen))
        stopped = asyncio.ensure_future(self._stopped.wait())
        try:
            await asyncio.wait((changed, stopped), timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        finally:
            changed.cancel()
            stopped.cancel()


def active_sources(view: View) -> list[Source]:
    """Return the configuration of each source that isn't suspended. If that changes, the source must be opened again."""
    active = (with_allowlist(view, source).configuration for source in view.sources.values() if source.suspension is None)
    return sorted(active, key=lambda source: source.name)


def with_allowlist(view: View, source: Source) -> Source:
    """Return a git source with the cluster's list of allowed host access, if it has none of its own."""
    if source.kind is not SourceKind.GIT or source.allowed is not None:
        return source
    return replace(source, allowed=view.cluster.allowed if view.cluster is not None else EVERYTHING)


def _triggers(view: View) -> dict[str, object]:
    """Return for each source the values whose change is worth a poll ahead of its interval."""
    return {
        source.name: (source.approval, source.resumed_at, view.feature_level, order_state(view, source))
        for source in view.sources.values()
    }


def _resume_times(view: View) -> dict[str, Instant]:
    suspended = ((source.name, source.suspension) for source in view.sources.values())
    return {name: suspension.until for name, suspension in suspended if suspension is not None and suspension.until}


def _not_polling() -> Unavailable:
    return Unavailable(
        "source.starting", "this manager has not started polling git and directory sources yet", hint="try again"
    )

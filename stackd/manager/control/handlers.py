"""Handlers that concern the daemon itself: its version, the caller's identity, and shutdown."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Protocol

from stackd.api.control import service
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import CallerView
from stackd.base.ids import NodeId
from stackd.base.time import Duration, Instant
from stackd.engine.admit.inputs import RemoveStack
from stackd.engine.admit.precondition import Precondition
from stackd.engine.state.store import View
from stackd.manager.core.writer import Writer
from stackd.manager.sources.options import Reread
from stackd.util import runtime_versions


class SourceControl(Protocol):
    """Interface through which RPC handlers control this manager's polling of git and directory sources."""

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
        """Poll a git or directory source ("" for all) and submit its stacks. With `insist`, submit them even if they are
        unchanged. The volumes in `abandoned` may be replaced with empty ones. `reread` also deploys what an upgrade changes.

        Raises NotFound, StalePlan if `precondition` doesn't hold, or the source's own error.
        """
        ...

    def last_polls(self) -> Mapping[str, Instant]:
        """Return the time of this manager's last poll of each git or directory source."""
        ...

    def healing_delay(self, stack: str) -> Duration:
        """Return the time after which `self_heal` undoes changes by hand in a stack, or 0 if it doesn't."""
        ...

    def sources_in_grace(self) -> list[str]:
        """Return the directory sources that hold changes back until a grace period ends."""
        ...

    async def stop_sources(self) -> None:
        """Stop polling all git and directory sources, before the stacks are taken down."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagerIdentity:
    """Node ID and process details of this manager."""

    node_id: NodeId
    version: str
    data_dir: str
    pid: int
    commit: str = ""


class DaemonHandlers:
    """RPC handlers that report the daemon's version, tell callers their own name and role, and shut the daemon down."""

    def __init__(
        self,
        identity: ManagerIdentity,
        writer: Writer,
        sources: SourceControl,
        node_idle: Callable[[], Awaitable[None]],
        stop: Callable[[], Awaitable[None]],
    ) -> None:
        self._identity = identity
        self._writer = writer
        self._sources = sources
        self._node_idle = node_idle
        self._stop = stop

    @property
    def _view(self) -> View:
        return self._writer.view

    @handles(service.VERSION)
    async def version(self, request: Empty, caller: Caller) -> service.VersionResponse:
        identity = self._identity
        return service.VersionResponse(
            version=identity.version,
            commit=identity.commit,
            data_dir=identity.data_dir,
            pid=identity.pid,
            node_id=identity.node_id,
            python=runtime_versions.PYTHON,
            openssl=runtime_versions.OPENSSL,
        )

    @handles(service.WHO)
    async def who(self, request: Empty, caller: Caller) -> CallerView:
        return CallerView(name=caller.principal.name, role=caller.role.value)

    @handles(service.DOWN)
    async def down(self, request: service.DownRequest, caller: Caller) -> AsyncIterator[service.DownProgress]:
        """Stop polling git and directory sources, remove all stacks, wait until no task is left, and shut the daemon down."""
        await self._sources.stop_sources()
        if request.remove:
            async for progress in self._remove_everything(caller):
                yield progress
            await self._node_idle()
        yield service.DownProgress(remaining=len(self._view.tasks), done=True)
        await self._stop()

    async def _remove_everything(self, caller: Caller) -> AsyncIterator[service.DownProgress]:
        names = [stack.name for stack in self._view.stacks.values()]
        names += sorted({row.stack for row in self._view.removed_services() if row.keeps_serving}.difference(names))
        if names:
            await self._writer.submit_all([RemoveStack(name=name, principal=caller.principal, override=True) for name in names])
        last: service.DownProgress | None = None
        while self._view.services or self._view.tasks:
            index = self._writer.applied.index
            errors = (self._view.status_of(task.id).error for task in self._view.tasks.values())
            progress = service.DownProgress(remaining=len(self._view.tasks), message=next(filter(None, errors), ""))
            if progress != last:
                yield progress
                last = progress
            await self._writer.applied.wait_past(index)

"""RPC handlers that list and remove stacks, and list the history of deployments."""

from __future__ import annotations

from stackd.api.control import service
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.engine.admit.inputs import (
    RemoveStack,
)
from stackd.engine.state.limited_access import LimitedAccess
from stackd.engine.state.store import View
from stackd.manager import views
from stackd.manager.auth.scope_filter import is_visible
from stackd.manager.core.reply import accepted
from stackd.manager.core.writer import Writer
from stackd.manager.views.overview import overview_of


class StackHandlers:
    """RPC handlers for stacks."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer

    @property
    def _view(self) -> View:
        return self._writer.view

    @property
    def _show(self) -> views.ContainedViews:
        return views.ContainedViews.of(self._writer)

    @handles(service.HISTORY)
    async def history(self, request: service.HistoryRequest, caller: Caller) -> service.Revisions:
        if caller.limit is None:
            return service.Revisions(items=self._show.history(request.source, request.limit, passed=request.passed))
        access, everything = LimitedAccess(self._view, caller.limit), self._show.history(request.source, passed=request.passed)
        return service.Revisions(items=tuple(one for one in everything if is_visible(access, one))[: request.limit or None])

    @handles(service.STACKS)
    async def stacks(self, request: Empty, caller: Caller) -> service.Stacks:
        show = self._show
        return service.Stacks(items=show.whole("the stacks", lambda: overview_of(show).stacks, lambda _: show.stacks()))

    @handles(service.REMOVE_STACK)
    async def remove_stack(self, request: service.NameRequest, caller: Caller) -> Empty:
        command = RemoveStack(name=request.name, principal=caller.principal, override=request.override)
        accepted(await self._writer.submit(command))
        return Empty()

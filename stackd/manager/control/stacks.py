"""RPC handlers that list and remove stacks, and list the history of deployments."""

from __future__ import annotations

from functools import partial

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
from stackd.manager.views.sources.history_entries import EntryQuery, history_entries, with_commit_results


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
        show = self._show
        query = EntryQuery(source=request.source, commit=request.commit, limit=request.limit)
        if caller.limit is None:
            items = show.history(request.source, request.limit, passed=request.passed)
        else:
            may_see = partial(is_visible, LimitedAccess(self._view, caller.limit))
            items = tuple(filter(may_see, show.history(request.source, passed=request.passed)))[: request.limit or None]
            query = query._replace(is_visible=may_see)
        now = self._writer.deadline_time()
        if request.passed:
            steps = items
            items = show.whole(
                "the history's results", lambda: with_commit_results(self._view, steps, query, now), lambda _: steps
            )
        if not request.entries:
            return service.Revisions(items=items)
        entries = show.whole("the history's entries", lambda: tuple(history_entries(self._view, query, now)), lambda _: None)
        return service.Revisions(items=items, entries=entries)

    @handles(service.STACKS)
    async def stacks(self, request: Empty, caller: Caller) -> service.Stacks:
        show = self._show
        return service.Stacks(items=show.whole("the stacks", lambda: overview_of(show).stacks, lambda _: show.stacks()))

    @handles(service.REMOVE_STACK)
    async def remove_stack(self, request: service.NameRequest, caller: Caller) -> Empty:
        command = RemoveStack(name=request.name, principal=caller.principal, override=request.override)
        accepted(await self._writer.submit(command))
        return Empty()

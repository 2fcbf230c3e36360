"""Handlers that list and remove stacks, and list their revisions."""

from __future__ import annotations

from stackd.api.control import service as control
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.engine.admit.inputs import (
    RemoveStack,
)
from stackd.engine.state.store import View
from stackd.manager import views
from stackd.manager.core.reply import accepted
from stackd.manager.core.writer import Writer


class StackHandlers:
    """RPC handlers for stacks."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer

    @property
    def _view(self) -> View:
        return self._writer.view

    @handles(control.HISTORY)
    async def history(self, request: control.HistoryRequest, caller: Caller) -> control.Revisions:
        return control.Revisions(items=views.history(self._view, request.source, request.limit, passed=request.passed))

    @handles(control.STACKS)
    async def stacks(self, request: Empty, caller: Caller) -> control.Stacks:
        return control.Stacks(items=tuple(views.stack_view(self._view, stack) for stack in views.shown_stacks(self._view)))

    @handles(control.REMOVE_STACK)
    async def remove_stack(self, request: control.NameRequest, caller: Caller) -> Empty:
        command = RemoveStack(name=request.name, principal=caller.principal, override=request.override)
        accepted(await self._writer.submit(command))
        return Empty()

"""Sending a test message to everybody who is named for a source: an address that is wrong should be known before it is
needed."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from stackd.api.control import sources as api
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import answers
from stackd.base.errors import NotFound, StackdError
from stackd.engine.admit.inputs import ReportNews
from stackd.engine.state.view import View
from stackd.manager.notify.sender import Keys, contained, secret_named
from stackd.notify.message import News
from stackd.notify.targets import deliver


class NewsDesk:
    """`off_loop` calls a blocking function where it doesn't hold up the loop."""

    def __init__(
        self,
        view: Callable[[], View],
        carry_out: Callable[..., Awaitable[None]],
        keys: Keys,
        off_loop: Callable[..., Awaitable[object]],
    ) -> None:
        self._view = view
        self._carry_out = carry_out
        self._keys = keys
        self._off_loop = off_loop

    @answers(api.TRY_NEWS)
    async def try_news(self, request: api.TryNewsRequest, caller: Caller) -> api.TryNewsView:
        """Raises NotFound if there is no such source, or if it names nobody."""
        status = self._view().source_statuses.get(request.name)
        if request.name not in self._view().sources:
            raise NotFound("source.not_found", f'there is no source "{request.name}"', hint="`stackd source ls` lists them")
        recipients = status.outlets.recipients if status is not None else ()
        names = tuple(dict.fromkeys(secret for one in recipients for secret in one.secrets))
        if not names:
            hint = "`notify: [NAME]` in its .stackd.yaml names a secret with an address"
            raise NotFound("news.nobody", f"the settings of {request.name} name nobody to tell", hint=hint)
        news = News(event="test", subject=request.name, what="this is a test", why=f"{caller.principal} has asked for it")
        items = tuple(await asyncio.gather(*(self._try(name, request.name, news) for name in names)))
        status = self._view().source_statuses.get(request.name)
        if status is not None and status.untold and not any(one.error for one in items):
            await self._carry_out(ReportNews(name=request.name, told=status.told))
        return api.TryNewsView(items=items)

    async def _try(self, name: str, source: str, news: News) -> api.ToldView:
        try:
            await contained(self._off_loop(deliver, secret_named(self._view(), self._keys, name), source, (news,)))
        except StackdError as error:
            return api.ToldView(name=name, error=error.message, error_code=error.code, hint=error.hint or "")
        return api.ToldView(name=name)

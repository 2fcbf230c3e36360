"""Masks the excerpts of logs in the responses that the dashboard shares with the command line."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from stackd.api.control.applications import DEPLOYMENT
from stackd.api.control.releases import RELEASES
from stackd.api.control.service import HISTORY
from stackd.api.control.usage_history import USAGE_HISTORY
from stackd.api.control.why import WHY
from stackd.api.rpc.method import AnyMethod, Caller
from stackd.api.rpc.router import Handlers
from stackd.engine.state.view import View
from stackd.redaction.excerpts import ExcerptMask, OpenBlob

_METHODS: tuple[AnyMethod, ...] = (DEPLOYMENT, HISTORY, RELEASES, USAGE_HISTORY, WHY)
"""The methods whose request has `masked`."""


def mask_on_request(handlers: Handlers, view: Callable[[], View], open_blob: OpenBlob) -> Handlers:
    """Return replacements for the handlers whose callers may ask for masked excerpts."""

    async def answer(handler: Callable[[Any, Caller], Awaitable[object]], request: Any, caller: Caller) -> object:
        response = await handler(request, caller)
        return ExcerptMask(view(), open_blob)(response) if request.masked else response

    return {method: partial(answer, handlers[method]) for method in _METHODS}

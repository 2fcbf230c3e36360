"""Handler that sends a test message to every notification address that is configured for a git repository, so that a wrong
address is found before it matters.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from stackd.api.control import sources
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.base.errors import NotFound, StackdError
from stackd.engine.admit.inputs import ReportNotifications
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import OffLoop
from stackd.manager.notify.sender import Keys, guard_delivery, read_secret
from stackd.notify.message import Notification
from stackd.notify.targets import deliver


class NotificationHandlers:
    """RPC handler for test notifications. `off_loop` runs a blocking function in a thread."""

    def __init__(
        self,
        view: Callable[[], View],
        execute: Callable[..., Awaitable[None]],
        keys: Keys,
        off_loop: OffLoop,
    ) -> None:
        self._view = view
        self._execute = execute
        self._keys = keys
        self._off_loop = off_loop

    @handles(sources.SEND_TEST_NOTIFICATION)
    async def send_test(self, request: sources.NotificationTestRequest, caller: Caller) -> sources.NotificationTestView:
        """Send a test message to every notification address of a git repository that the cluster deploys from. Raises NotFound
        if the repository is unknown or has no such addresses.
        """
        status = self._view().source_statuses.get(request.name)
        if request.name not in self._view().sources:
            raise NotFound(
                "source.not_found", f'there is no source "{request.name}"', hint="run `stackd source ls` to list sources"
            )
        recipients = status.outlets.recipients if status is not None else ()
        names = tuple(dict.fromkeys(secret for one in recipients for secret in one.secrets))
        if not names:
            hint = "add `notify: [NAME]` to the source's .stackd.yaml, where NAME is a secret that contains the address"
            raise NotFound("news.nobody", f"source {request.name} has no notification targets", hint=hint)
        notification = Notification(
            event="test", subject=request.name, what="this is a test", why=f"requested by {caller.principal}"
        )
        items = tuple(await asyncio.gather(*(self._send_to(name, request.name, notification) for name in names)))
        status = self._view().source_statuses.get(request.name)
        if status is not None and status.untold and not any(one.error for one in items):
            await self._execute(ReportNotifications(name=request.name, told=status.told))
        return sources.NotificationTestView(items=items)

    async def _send_to(self, name: str, source: str, notification: Notification) -> sources.NotificationResultView:
        try:
            address = read_secret(self._view(), self._keys, source, name)
            await guard_delivery(self._off_loop(deliver, address, source, (notification,)))
        except StackdError as error:
            return sources.NotificationResultView(name=name, error=error.message, error_code=error.code, hint=error.hint or "")
        return sources.NotificationResultView(name=name)

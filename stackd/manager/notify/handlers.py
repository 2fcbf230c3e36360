"""Handler that sends a test message to notification targets, so that a wrong address is found before it matters."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from stackd.api.control import sources
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.base.errors import NotFound, StackdError
from stackd.base.formatting import describe_principal
from stackd.engine.admit.inputs import ReportNotifications
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import OffLoop
from stackd.manager.notify.sender import Keys, guard_delivery, label_of, read_secret, stored_notifications
from stackd.manager.notify.topics import CLUSTER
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
        """Send a test message to every notification target of a git source, or to the cluster-wide ones. Raises NotFound if the
        source is unknown or there are no targets.
        """
        channel = request.name
        names = self._cluster_targets() if channel == CLUSTER else self._source_targets(channel)
        why = f"requested by {describe_principal(str(caller.principal))}"
        notification = Notification(event="test", subject=label_of(channel), what="this is a test", why=why)
        items = tuple(await asyncio.gather(*(self._send_to(name, channel, notification) for name in names)))
        sent, former_error = stored_notifications(self._view(), channel)
        if former_error and not any(one.error for one in items):
            await self._execute(ReportNotifications(name=channel, told=sent))
        return sources.NotificationTestView(items=items)

    def _cluster_targets(self) -> tuple[str, ...]:
        cluster = self._view().cluster
        if cluster is None or not cluster.notify:
            hint = "run `stackd cluster update --notify NAME`, where NAME is a secret that contains the address"
            raise NotFound("news.nobody", "the cluster has no notification targets", hint=hint)
        return cluster.notify

    def _source_targets(self, name: str) -> tuple[str, ...]:
        if name not in self._view().sources:
            raise NotFound("source.not_found", f'there is no source "{name}"', hint="run `stackd source ls` to list sources")
        status = self._view().source_statuses.get(name)
        recipients = status.outlets.recipients if status is not None else ()
        if not (names := tuple(dict.fromkeys(secret for one in recipients for secret in one.secrets))):
            hint = "add `notify: [NAME]` to the source's .stackd.yaml, where NAME is a secret that contains the address"
            raise NotFound("news.nobody", f"source {name} has no notification targets", hint=hint)
        return names

    async def _send_to(self, name: str, source: str, notification: Notification) -> sources.NotificationResultView:
        try:
            address = read_secret(self._view(), self._keys, source, name)
            await guard_delivery(self._off_loop(deliver, address, label_of(source), (notification,)))
        except StackdError as error:
            return sources.NotificationResultView(name=name, error=error.message, error_code=error.code, hint=error.hint or "")
        return sources.NotificationResultView(name=name)

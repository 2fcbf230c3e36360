"""Answers a forge's webhook, on an entry node or at `--hooks-addr`: verifies its signature, and has its source polled."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

import msgspec

from stackd.api.control.sources import PushResult
from stackd.base.errors import StackdError
from stackd.gitops.sources.webhooks import WebhookSignature
from stackd.http.messages import HttpError, Request, Response
from stackd.http.server import Limits
from stackd.util.shielding import shielded

log = logging.getLogger(__name__)

MAX_PAYLOAD_BYTES = 25 * 1024 * 1024
"""Maximum size of a webhook payload, which is GitHub's limit. The payload is read to verify its signature, but not stored."""

WEBHOOK_LIMITS = Limits(connections=256, requests=1, head_bytes=16 * 1024, stalled_seconds=10.0, body_seconds=120.0)
"""The largest payload arrives in time at 2 Mbit/s. With one request per connection, no client can leave responses unread."""


class WebhookHandler:
    """Handles push webhooks. `secret_of` returns the secret of a source, or "", and `poll` has the leader poll it."""

    def __init__(self, secret_of: Callable[[str], str], poll: Callable[[str], Awaitable[PushResult]]) -> None:
        self._secret_of = secret_of
        self._poll = poll
        self._queued_polls: dict[str, asyncio.Task[PushResult]] = {}
        """For each git repository, the poll that a webhook has requested but that hasn't started yet. Further webhooks share
        it.
        """
        self._polls: set[asyncio.Task[PushResult]] = set()
        self._locks: dict[str, asyncio.Lock] = {}

    async def handle(self, request: Request, name: str) -> Response:
        """Trigger a poll of the git repository and return 202 at once, because git hosts time out after a few seconds. With
        `?wait`, return the poll's result.
        """
        await self._authenticate(request, name)
        log.info("webhook accepted: source=%s", name)
        poll = self._queue_poll(name)
        if "wait" not in request.head.parameters:
            return Response(202, b"sync triggered\n")
        try:
            return _json(200, await shielded(poll))
        except StackdError as error:
            return _json(409, {"code": error.code, "message": error.message})

    async def close(self) -> None:
        for poll in self._polls:
            poll.cancel()
        await asyncio.gather(*self._polls, return_exceptions=True)

    async def _authenticate(self, request: Request, name: str) -> None:
        """Raise HttpError unless the request is authenticated with the webhook secret of the git repository `name`."""
        signature = WebhookSignature(self._secret_of(name), request.head.headers)
        if signature.is_plausible():
            await _read_payload(request, signature)
        if not signature.is_valid():
            address = request.address or request.head.headers.get("x-real-ip", "")  # the proxy uses a Unix socket
            log.warning("webhook rejected: source=%s address=%s", name, address)
            raise HttpError(403, "unknown webhook or invalid signature")

    def _queue_poll(self, name: str) -> asyncio.Task[PushResult]:
        """Return an asyncio task that checks the git repository `name` for new commits, starting after this call. Webhooks that
        arrive during a check share one further check, which runs after it.
        """
        if (poll := self._queued_polls.get(name)) is None:
            poll = self._queued_polls[name] = asyncio.create_task(self._sync(name), name=f"webhook of {name}")
            self._polls.add(poll)
            poll.add_done_callback(self._polls.discard)
            poll.add_done_callback(_log_failure)
        return poll

    async def _sync(self, name: str) -> PushResult:
        async with self._locks.setdefault(name, asyncio.Lock()):
            del self._queued_polls[name]
            return await self._poll(name)


async def _read_payload(request: Request, signature: WebhookSignature) -> None:
    """Feed a request's body to its signature. Raises HttpError if it is too large or too slow."""
    size_bytes = 0
    while piece := await request.read():
        signature.update(piece)
        size_bytes += len(piece)
        if size_bytes > MAX_PAYLOAD_BYTES:
            raise HttpError(413, f"the request body is larger than {MAX_PAYLOAD_BYTES} bytes")


def _log_failure(poll: asyncio.Task[PushResult]) -> None:
    """Log a failed webhook-triggered git poll, because there may be no request waiting for its result."""
    if not poll.cancelled() and (error := poll.exception()) is not None:
        log.warning("failed to sync after a webhook: %s", error)


def _json(status: int, content: object) -> Response:
    return Response(status, msgspec.json.encode(content) + b"\n", {"Content-Type": "application/json"})

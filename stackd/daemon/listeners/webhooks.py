"""The git webhook listener: `POST /hooks/NAME` on any manager triggers an immediate poll of the git repository registered as
NAME.

The listener has no other endpoints, and rejects requests that aren't authenticated with that repository's webhook secret.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import os
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec

from stackd.api.control.service import SYNC, SyncRequest
from stackd.api.rpc.method import Caller
from stackd.api.views import SourceView
from stackd.base.errors import Refused, StackdError
from stackd.daemon.roles.base import Role
from stackd.daemon.roles.manager import ManagerRole
from stackd.engine.state.values import Principal, PrincipalKind
from stackd.gitops.webhooks import WebhookSignature
from stackd.http.messages import HttpError, Request, Response
from stackd.http.routes import Route, Routes
from stackd.http.server import Limits, serve_tcp

log = logging.getLogger(__name__)

MAX_PAYLOAD_BYTES = 25 * 1024 * 1024
"""Maximum size of a webhook payload, which is GitHub's limit. The payload is read to verify its signature, but not stored."""

RENEWAL_SECONDS = 60.0
"""Interval between checks for a renewed certificate file."""

_LIMITS = Limits(connections=256, head_bytes=16 * 1024, idle_seconds=30.0, stalled_seconds=10.0)
_REFUSAL = HttpError(403, "unknown webhook or invalid signature")


class WebhookHandler:
    """Handles push webhooks from git hosts by polling the repository for new commits. `role` returns the node's current role;
    only a manager accepts webhooks.
    """

    def __init__(self, role: Callable[[], Role | None]) -> None:
        self._role = role
        self._queued_polls: dict[str, asyncio.Task[SourceView]] = {}
        """For each git repository, the poll that a webhook has requested but that hasn't started yet. Further webhooks share
        it.
        """
        self._polls: set[asyncio.Task[SourceView]] = set()
        self._locks: dict[str, asyncio.Lock] = {}
        self._caller = Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name=f"hook@{socket.gethostname()}"))

    async def handle(self, request: Request, name: str) -> Response:
        """Trigger a poll of the git repository and return 202 at once, because git hosts time out after a few seconds. With
        `?wait`, return the poll's result.
        """
        role = self._role()
        if not isinstance(role, ManagerRole):
            raise HttpError(503, "this node is not currently a manager")
        await self._authenticate(role, request, name)
        poll = self._queue_poll(role, name)
        if "wait" not in request.head.parameters:
            return Response(202, b"sync triggered\n")
        try:
            source = await asyncio.shield(poll)
        except StackdError as error:
            return _json(409, {"code": error.code, "message": error.message})
        return _json(200, {"commit": source.seen, "revision": source.label, "state": source.standing})

    async def close(self) -> None:
        for poll in self._polls:
            poll.cancel()
        await asyncio.gather(*self._polls, return_exceptions=True)

    async def _authenticate(self, role: ManagerRole, request: Request, name: str) -> None:
        """Raise HttpError unless the request is authenticated with the webhook secret of the git repository `name`."""
        signature, size = WebhookSignature(role.manager.hook_secret(name), request.head.headers), 0
        while piece := await request.read():
            signature.update(piece)
            if (size := size + len(piece)) > MAX_PAYLOAD_BYTES:
                raise HttpError(413, f"the request body is larger than {MAX_PAYLOAD_BYTES} bytes")
        if not signature.is_valid():
            log.warning("webhook rejected: source=%s address=%s", name, request.address)
            raise _REFUSAL

    def _queue_poll(self, role: ManagerRole, name: str) -> asyncio.Task[SourceView]:
        """Return an asyncio task that checks the git repository `name` for new commits, starting after this call. Webhooks that
        arrive during a check share one further check, which runs after it.
        """
        if (poll := self._queued_polls.get(name)) is None:
            poll = self._queued_polls[name] = asyncio.create_task(self._sync(role, name), name=f"webhook of {name}")
            self._polls.add(poll)
            poll.add_done_callback(self._polls.discard)
            poll.add_done_callback(_log_failure)
        return poll

    async def _sync(self, role: ManagerRole, name: str) -> SourceView:
        async with self._locks.setdefault(name, asyncio.Lock()):
            del self._queued_polls[name]
            status = await role.calls.call(SYNC, SyncRequest(source=name, only_news=True), self._caller)
        return next(source for source in status.sources if source.name == name)


def _log_failure(poll: asyncio.Task[SourceView]) -> None:
    """Log a failed webhook-triggered git poll, because there may be no request waiting for its result."""
    if not poll.cancelled() and (error := poll.exception()) is not None:
        log.warning("failed to sync after a webhook: %s", error)


def _json(status: int, content: object) -> Response:
    return Response(status, msgspec.json.encode(content) + b"\n", {"Content-Type": "application/json"})


@asynccontextmanager
async def serve_hooks(
    host: str, port: int, role: Callable[[], Role | None], certificate: Path | None, key: Path | None
) -> AsyncIterator[int]:
    """Serve the endpoint for git push webhooks for the duration of the block, and yield the port.

    Raises Refused("api.listen.failed"), or Refused("api.hooks.certificate") without a usable certificate. TLS is required
    except on loopback, because GitLab sends the webhook secret itself instead of a signature.
    """
    hooks = WebhookHandler(role)
    tls = _context(certificate, key) if certificate is not None else None
    if tls is None and not _is_loopback(host):
        hint = "pass one with --hooks-cert, or listen on 127.0.0.1 behind a TLS proxy"
        raise Refused("api.hooks.certificate", f"the webhook listener on {host} requires a TLS certificate", hint=hint)
    routes = Routes(Route("POST", "/hooks/{name}", hooks.handle), not_found_message="the only path is /hooks/NAME")
    async with serve_tcp(host, port, routes, tls=tls, limits=_LIMITS) as bound:
        renewing = asyncio.create_task(_reload_certificate(tls, certificate, key), name="hooks' certificate")
        try:
            yield bound
        finally:
            renewing.cancel()
            await hooks.close()


def _context(certificate: Path, key: Path | None) -> ssl.SSLContext:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        context.load_cert_chain(certificate, key)
    except OSError as error:  # includes ssl.SSLError
        raise Refused(
            "api.hooks.certificate",
            f"cannot load the webhook certificate: {error}",
            hint="pass the certificate and key as PEM files",
        ) from error
    return context


async def _reload_certificate(tls: ssl.SSLContext | None, certificate: Path | None, key: Path | None) -> None:
    """Reload the certificate whenever its file changes."""
    if tls is None or certificate is None:
        return
    known = os.stat(certificate).st_mtime_ns
    while True:
        await asyncio.sleep(RENEWAL_SECONDS)
        try:
            if (found := os.stat(certificate).st_mtime_ns) != known:
                tls.load_cert_chain(certificate, key)
                known = found
        except OSError as error:
            log.warning("failed to reload the webhook certificate, keeping the old one: %s", error)


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"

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

from stackd.api.control.service import SYNC, SyncRequest
from stackd.api.control.sources import PushResult
from stackd.api.rpc.method import Caller
from stackd.base.errors import Refused
from stackd.daemon.roles.base import Role
from stackd.daemon.roles.manager import ManagerRole
from stackd.daemon.roles.webhook_handler import WEBHOOK_LIMITS, WebhookHandler
from stackd.engine.state.values import Principal, PrincipalKind
from stackd.http.messages import HttpError
from stackd.http.routes import Route, Routes
from stackd.http.server import serve_tcp

log = logging.getLogger(__name__)

RENEWAL_SECONDS = 60.0
"""Interval between checks for a renewed certificate file."""


def _manager_handler(role: Callable[[], Role | None]) -> WebhookHandler:
    """Return a handler that accepts webhooks while the node's `role` is that of a manager."""
    caller = Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name=f"hook@{socket.gethostname()}"))

    def manager() -> ManagerRole:
        if not isinstance(current := role(), ManagerRole):
            raise HttpError(503, "this node is not currently a manager")
        return current

    def secret_of(name: str) -> str:
        return manager().manager.hook_secret(name)

    async def poll(name: str) -> PushResult:
        status = await manager().calls.call(SYNC, SyncRequest(source=name, only_news=True, only_sources=True), caller)
        return PushResult.of(next(source for source in status.sources if source.name == name))

    return WebhookHandler(secret_of, poll)


@asynccontextmanager
async def serve_hooks(
    host: str, port: int, role: Callable[[], Role | None], certificate: Path | None, key: Path | None
) -> AsyncIterator[int]:
    """Serve the endpoint for git push webhooks for the duration of the block, and yield the port.

    Raises Refused("api.listen.failed"), or Refused("api.hooks.certificate") without a usable certificate. TLS is required
    except on loopback, because GitLab sends the webhook secret itself instead of a signature.
    """
    hooks = _manager_handler(role)
    tls = _context(certificate, key) if certificate is not None else None
    if tls is None and not _is_loopback(host):
        hint = "pass one with --hooks-cert, or listen on 127.0.0.1 behind a TLS proxy"
        raise Refused("api.hooks.certificate", f"the webhook listener on {host} requires a TLS certificate", hint=hint)
    routes = Routes(Route("POST", "/hooks/{name}", hooks.handle), not_found_message="the only path is /hooks/NAME")
    async with serve_tcp(host, port, routes, tls=tls, limits=WEBHOOK_LIMITS) as bound:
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

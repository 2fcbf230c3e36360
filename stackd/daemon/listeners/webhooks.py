"""Messages of forges: `POST /hooks/NAME` has the source NAME looked at now, whichever manager gets it.

The listener has nothing else to offer, and does nothing for whoever doesn't know the source's hook secret.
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
from stackd.gitops.hooks import Signature
from stackd.http.messages import HttpError, Request, Response
from stackd.http.routes import Route, Routes
from stackd.http.server import Limits, serve_tcp

log = logging.getLogger(__name__)

MOST_BYTES = 25 * 1024 * 1024
"""Of a message: what GitHub sends at most. It is read and not kept."""

RENEWAL_SECONDS = 60.0
"""How often the certificate's file is looked at."""

_LIMITS = Limits(connections=256, head_bytes=16 * 1024, silent_seconds=30.0, stalled_seconds=10.0)
_REFUSAL = HttpError(403, "there is no such hook, or the signature is wrong")


class Hooks:
    """What answers forges. `role` is what the node is at present."""

    def __init__(self, role: Callable[[], Role | None]) -> None:
        self._role = role
        self._waiting: dict[str, asyncio.Task[SourceView]] = {}
        """By source, the look that has yet to begin."""
        self._looks: set[asyncio.Task[SourceView]] = set()
        self._turns: dict[str, asyncio.Lock] = {}
        self._caller = Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name=f"hook@{socket.gethostname()}"))

    async def answer(self, request: Request, name: str) -> Response:
        """202 at once, since forges wait for a few seconds only; with `?wait` what the look has come to."""
        role = self._role()
        if not isinstance(role, ManagerRole):
            raise HttpError(503, "this node is no manager at present")
        await self._check(role, request, name)
        look = self._look(role, name)
        if "wait" not in request.head.parameters:
            return Response(202, b"the source is looked at\n")
        try:
            source = await asyncio.shield(look)
        except StackdError as error:
            return _json(409, {"code": error.code, "message": error.message})
        return _json(200, {"commit": source.seen, "revision": source.label, "state": source.standing})

    async def close(self) -> None:
        for look in self._looks:
            look.cancel()
        await asyncio.gather(*self._looks, return_exceptions=True)

    async def _check(self, role: ManagerRole, request: Request, name: str) -> None:
        """Raises HttpError unless the source's forge has sent this."""
        signature, size = Signature(role.manager.hook_secret(name), request.head.headers), 0
        while piece := await request.read():
            signature.update(piece)
            if (size := size + len(piece)) > MOST_BYTES:
                raise HttpError(413, f"the body has more than {MOST_BYTES} bytes")
        if not signature.is_genuine():
            log.warning("hook refused: source=%s address=%s", name, request.address)
            raise _REFUSAL

    def _look(self, role: ManagerRole, name: str) -> asyncio.Task[SourceView]:
        """A look that begins after now: however many messages come at once, one look follows the present one."""
        if (look := self._waiting.get(name)) is None:
            look = self._waiting[name] = asyncio.create_task(self._sync(role, name), name=f"hook of {name}")
            self._looks.add(look)
            look.add_done_callback(self._looks.discard)
            look.add_done_callback(_tell)
        return look

    async def _sync(self, role: ManagerRole, name: str) -> SourceView:
        async with self._turns.setdefault(name, asyncio.Lock()):
            del self._waiting[name]
            status = await role.calls.call(SYNC, SyncRequest(source=name, only_news=True), self._caller)
        return next(source for source in status.sources if source.name == name)


def _tell(look: asyncio.Task[SourceView]) -> None:
    """Nobody may wait for it."""
    if not look.cancelled() and (error := look.exception()) is not None:
        log.warning("hook: %s", error)


def _json(status: int, content: object) -> Response:
    return Response(status, msgspec.json.encode(content) + b"\n", {"Content-Type": "application/json"})


@asynccontextmanager
async def serve_hooks(
    host: str, port: int, role: Callable[[], Role | None], certificate: Path | None, key: Path | None
) -> AsyncIterator[int]:
    """Serve inside the block; yields the port. Raises Refused("api.listen.failed"), or Refused("api.hooks.certificate") without
    a certificate that can be used: GitLab sends the secret itself."""
    hooks = Hooks(role)
    tls = _context(certificate, key) if certificate is not None else None
    if tls is None and not _is_loopback(host):
        hint = "name one with --hooks-cert, or listen on 127.0.0.1 behind a proxy that has one"
        raise Refused("api.hooks.certificate", f"hooks on {host} need a certificate", hint=hint)
    routes = Routes(Route("POST", "/hooks/{name}", hooks.answer), elsewhere="/hooks/NAME is what there is")
    async with serve_tcp(host, port, routes, tls=tls, limits=_LIMITS) as bound:
        renewing = asyncio.create_task(_renew(tls, certificate, key), name="hooks' certificate")
        try:
            yield bound
        finally:
            renewing.cancel()
            await hooks.close()


def _context(certificate: Path, key: Path | None) -> ssl.SSLContext:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        context.load_cert_chain(certificate, key)
    except OSError as error:  # ssl.SSLError is one
        raise Refused("api.hooks.certificate", f"the certificate of hooks can't be used: {error}", hint="PEM files") from error
    return context


async def _renew(tls: ssl.SSLContext | None, certificate: Path | None, key: Path | None) -> None:
    """Take another certificate from its file, as those who renew it put it there."""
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
            log.warning("the certificate of hooks stays as it was: %s", error)


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"

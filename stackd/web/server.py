"""The listener of the page: its files, what is new, lines of logs, and what people do from there."""

from __future__ import annotations

import mimetypes
import time
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from importlib.resources import files
from typing import Any

import msgspec

from stackd.api.control.service import WHO
from stackd.api.control.why import WHY, WhyRequest
from stackd.api.rpc.method import Empty, Unary
from stackd.base.errors import StackdError
from stackd.http.messages import HttpError, Request, Response, Takeover
from stackd.http.routes import Route, Routes
from stackd.http.server import serve_tcp
from stackd.web.actions import DEEDS, About
from stackd.web.cluster_client import Connect, FromHere
from stackd.web.compression import packed
from stackd.web.logs import follow_lines
from stackd.web.sessions import Guest, Place, SignIn
from stackd.web.updates import follow_picture

LOOPBACK = "127.0.0.1"

HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "form-action 'none'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-store",
}
"""No code of the page parses HTML, so it is forbidden altogether: a line of a log can't become more than text."""

BODY_BYTES = 4096
SERVICES_MAX = 20
"""Of which logs are followed together."""

LIFE_SECONDS = 12 * 3600.0
"""A page that was forgotten doesn't stay open for ever."""


_RETRY = b"retry: 500\n"
"""How many milliseconds a page waits before it asks again for a stream that was broken off; browsers wait three seconds."""


class Site:
    """What a listener answers: everybody gets the door, and the rest who is let in."""

    def __init__(self, signin: SignIn) -> None:
        self._signin = signin
        self._files = page_files()
        self._routes = self.routes()

    async def __call__(self, request: Request) -> Response | Takeover:
        response = await self._routes(request)
        return packed(request.head, response) if isinstance(response, Response) else response

    def routes(self) -> Routes:
        return Routes(
            Route("GET", "/", self._door),
            Route("GET", "/door.js", self._door_script),
            Route("GET", "/favicon.ico", self._door_icon),
            Route("POST", "/enter", self._enter),
            Route("GET", "/{home}/", self._file),
            Route("GET", "/{home}/watch", self._watch),
            Route("GET", "/{home}/logs", self._logs),
            Route("GET", "/{home}/why", self._why),
            Route("POST", "/{home}/do/{deed}", self._do),
            Route("GET", "/{home}/{name}", self._file),
            Route("GET", "/{home}/{folder}/{name}", self._file),
        )

    async def _door(self, request: Request) -> Response:
        self._signin.check_host(request.head)
        return _answer(self._files["door.html"], "text/html; charset=utf-8")

    async def _door_script(self, request: Request) -> Response:
        self._signin.check_host(request.head)
        return _answer(self._files["door.js"], "text/javascript")

    async def _door_icon(self, request: Request) -> Response:
        """Browsers ask for it by themselves."""
        return _answer(self._files["icons/idle.svg"], "image/svg+xml")

    async def _enter(self, request: Request) -> Response:
        code = (await request.body(BODY_BYTES)).decode(errors="replace")
        headers = self._signin.enter(request.head, code)
        return Response(200, f"/{self._signin.home}/".encode(), HEADERS | {"Content-Type": "text/plain"} | headers)

    async def _file(self, request: Request, home: str, folder: str = "", name: str = "") -> Response:
        self._signin.admit(request.head, home)
        path = "/".join(filter(None, (folder, name))) or "index.html"
        if path not in self._files:
            raise HttpError(404, "the page has no such file")
        kind = mimetypes.guess_type(path)[0] or "text/plain"
        return _answer(self._files[path], f"{kind}; charset=utf-8" if kind.startswith("text/") else kind)

    async def _watch(self, request: Request, home: str) -> Response:
        guest = self._signin.admit(request.head, home)
        return Response(200, self._news(guest), HEADERS | {"Content-Type": "text/event-stream"})

    async def _news(self, guest: Guest) -> AsyncGenerator[bytes, None]:
        async with aclosing(follow_picture(guest.cluster)) as messages:
            yield _RETRY + _event(msgspec.json.encode({"me": await _who(guest)}))
            async for message in messages:
                yield _event(message)

    async def _logs(self, request: Request, home: str) -> Response:
        guest = self._signin.admit(request.head, home)
        services = [name for name in request.head.parameters.get("services", "").split(",") if name][:SERVICES_MAX]
        return Response(200, self._lines(guest, services), HEADERS | {"Content-Type": "text/event-stream"})

    async def _lines(self, guest: Guest, services: list[str]) -> AsyncGenerator[bytes, None]:
        async with aclosing(follow_lines(guest.cluster, services)) as blocks:
            async for block in blocks:
                yield _event(msgspec.json.encode(block))

    async def _why(self, request: Request, home: str) -> Response:
        """What `stackd why` says."""
        guest = self._signin.admit(request.head, home)
        return await _answered(guest, WHY, WhyRequest(name=request.head.parameters.get("name", "")))

    async def _do(self, request: Request, home: str, deed: str) -> Response:
        guest = self._signin.admit_change(request.head, home)
        if deed not in DEEDS:
            raise HttpError(404, "there is no such action")
        try:
            about = msgspec.json.decode(await request.body(BODY_BYTES), type=About)
        except msgspec.MsgspecError as exc:
            raise HttpError(400, f"that can't be read: {exc}") from None
        return await _answered(guest, *DEEDS[deed](about))


async def _who(guest: Guest) -> dict[str, str]:
    try:
        me = await guest.cluster.call(WHO, Empty())
    except StackdError:  # an older manager doesn't know the call; it still decides who may do what
        return {"name": "", "role": "admin", "csrf": guest.csrf}
    return {"name": me.name, "role": me.role, "csrf": guest.csrf}


async def _answered(guest: Guest, method: Unary[Any, Any], request: object) -> Response:
    """What the cluster answers, or why it refuses."""
    try:
        return _answer(msgspec.json.encode(await guest.cluster.call(method, request)), "application/json")
    except StackdError as error:
        told = {"code": error.code, "message": error.message, "hint": error.hint}
        return _answer(msgspec.json.encode(told), "application/json", status=409)


@asynccontextmanager
async def serve_page(connect: Connect, port: int = 0, stay_seconds: float = LIFE_SECONDS) -> AsyncIterator[str]:
    """Serve the page on this machine inside the block, for the person whom `connect` connects to the cluster; yields the link
    that opens it. Raises Refused("api.listen.failed")."""
    address = ""
    place = Place(origins=lambda: (f"http://{address}",), ask="`stackd ui` gives another one")
    signin = SignIn(place, time.monotonic)
    async with serve_tcp(LOOPBACK, port, Site(signin)) as bound:
        address = f"{LOOPBACK}:{bound}"
        yield signin.invite(FromHere(connect), stay_seconds)


def page_files() -> dict[str, bytes]:
    """All files of the page by their path: a request can name no other."""
    root = files("stackd.web") / "page"
    found: dict[str, bytes] = {}
    for one in root.iterdir():
        if one.is_file():
            found[one.name] = one.read_bytes()
        else:
            found |= {f"{one.name}/{inner.name}": inner.read_bytes() for inner in one.iterdir()}
    return found


def _answer(body: bytes, kind: str, status: int = 200) -> Response:
    return Response(status, body, HEADERS | {"Content-Type": kind})


def _event(message: bytes) -> bytes:
    """JSON as Server-Sent Events have it."""
    return b"data: " + message + b"\n\n"

"""Networks for Docker's clients: those of the cluster, and those that the engine has on this node.

Overlay networks are the cluster's. Others are the engine's business, and so are the containers on them.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Awaitable, Callable
from datetime import datetime
from typing import Any, Protocol
from urllib.parse import quote, urlencode

import msgspec

from stackd.api.control.docker_api import DockerAnswer
from stackd.api.node import ATTACH, DETACH, AttachRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import Calls
from stackd.base.errors import StackdError, Unavailable
from stackd.base.time import SECOND
from stackd.daemon.docker_api.responses import BODY_BYTES, json_response, response_of
from stackd.daemon.engine_proxy import EngineWay
from stackd.docker_api.objects import SWARM
from stackd.docker_api.request import Asked, Filters
from stackd.docker_api.spec_from_json import told_in
from stackd.http.messages import HttpError, Request, Response, Takeover
from stackd.spec import shorthand

Answered = Response | Takeover

_OWN_DATA = "stackd.data"
"""Label of the networks that stackd itself has made on the engine."""

_LOCAL = ("default", "bridge", "host", "none")
"""What every engine has."""

_MISSING = re.compile(r"network (\S+) not found")


class Ask(Protocol):
    """What the manager that leads answers. Raises StackdError, HttpError for another status than a good one."""

    async def __call__(
        self, request: Request, path: tuple[str, ...], body: bytes = b"", method: str = "", query: dict[str, str] | None = None
    ) -> DockerAnswer: ...


class NetworkDoor:
    """`own` has the calls about this node, None for clients from afar; `engine` is the way to its engine, None if there is
    none. `pass_on` has the engine answer a request, whose body may have been read."""

    def __init__(
        self,
        own: Calls | None,
        engine: Callable[[], EngineWay | None],
        ask: Ask,
        pass_on: Callable[[Request, bytes | None], Awaitable[Takeover]],
    ) -> None:
        self._own = own
        self._engine = engine
        self._ask = ask
        self._pass_on = pass_on

    async def answer(self, request: Request, path: tuple[str, ...], caller: Caller) -> Answered:
        """On a manager. Raises StackdError and HttpError."""
        match request.head.method, path:
            case "GET" | "HEAD", ("networks",):
                return await self._all(request, path)
            case "GET" | "HEAD", ("networks", _) if request.head.parameters.get("scope") not in (None, "", SWARM):
                return await self._pass_on(request, None)
            case "GET" | "HEAD" | "DELETE", ("networks", _):
                return await self._one(request, path)
            case "POST", ("networks", "create"):
                body = await request.body(BODY_BYTES)
                told = told_in(body)
                if told.get("Driver") == "overlay" or told.get("Scope") == SWARM or self._engine() is None:
                    return response_of(await self._ask(request, path, body))
                return await self._pass_on(request, body)
            case "POST", ("networks", "prune"):
                return await self._prune(request, path)
            case "POST", ("networks", word, "connect" | "disconnect" as way):
                return await self._connect(request, word, way, caller)
            case _:
                return await self._pass_on(request, None)

    async def _all(self, request: Request, path: tuple[str, ...]) -> Response:
        ours: list[Any] = msgspec.json.decode((await self._ask(request, path)).body)
        engine = self._engine()
        told = await engine.get(f"/networks?{request.head.query}") if engine is not None else []
        return json_response([*ours, *(one for one in told if _OWN_DATA not in (one["Labels"] or {}))])

    async def _one(self, request: Request, path: tuple[str, ...]) -> Answered:
        try:
            return response_of(await self._ask(request, path))
        except HttpError as error:
            if error.status != 404 or self._engine() is None or request.head.parameters.get("scope") == SWARM:
                raise
        return await self._pass_on(request, None)

    async def _prune(self, request: Request, path: tuple[str, ...]) -> Response:
        """Those that nothing uses, of both. What stackd has made on the engine it removes itself."""
        asked = Asked(path=path, query=request.head.parameters)
        filters = Filters(asked, "label", "label!", "until")
        labels = {name: list(filters.values(name)) for name in ("label", "label!")}
        ours = {"filters": json.dumps(labels), "until": _until(filters)}
        told = msgspec.json.decode((await self._ask(request, path, query=ours)).body)
        if (engine := self._engine()) is not None:
            labels = {**labels, "label!": [*labels["label!"], _OWN_DATA], "until": list(filters.values("until"))}
            query = urlencode({"filters": json.dumps({name: values for name, values in labels.items() if values})})
            told += (await engine.get(f"/networks/prune?{query}", method="POST"))["NetworksDeleted"] or []
        return json_response({"NetworksDeleted": told or None})

    async def _connect(self, request: Request, word: str, way: str, caller: Caller) -> Answered:
        """A container of this node's engine on a network of the cluster, or off it."""
        body = await request.body(BODY_BYTES)
        try:
            network = msgspec.json.decode((await self._ask(request, ("networks", word), method="GET")).body)
        except HttpError as error:
            if error.status != 404:
                raise
            return await self._pass_on(request, body)
        if self._own is None:
            raise HttpError(403, "containers join networks of the cluster on their own node, by its docker.sock")
        told = told_in(body)
        wishes = told.get("EndpointConfig") or {}
        if any((wishes.get("IPAMConfig") or {}).values()) or wishes.get("Aliases") or wishes.get("Links"):
            raise HttpError(400, "the cluster gives a container its address, and its own name: leave other wishes out")
        call = AttachRequest(network=network["Name"], container=str(told.get("Container") or ""))
        if way == "connect":
            await self._own.call(ATTACH, call, caller)
        else:
            await self._own.call(DETACH, call, caller)
        return Response(200)

    async def new_container(self, request: Request) -> Takeover:
        """The engine makes it, and doesn't know the cluster's networks: else it would say so only when the container starts.
        Raises HttpError."""
        body = await request.body(BODY_BYTES)
        told = told_in(body)
        mode = str((told.get("HostConfig") or {}).get("NetworkMode") or "default")
        for name in dict.fromkeys((mode, *((told.get("NetworkingConfig") or {}).get("EndpointsConfig") or {}))):
            is_plain = name in _LOCAL or name.startswith("container:") or await self._is_here(name)
            if not is_plain and await self._is_clusters(request, name):
                text = f"{name} is a network of the cluster: run the container without it"
                raise HttpError(400, f"{text}, then type `docker network connect {name} CONTAINER`")
        return await self._pass_on(request, body)

    async def _is_here(self, name: str) -> bool:
        """Whether the engine has the network."""
        engine = self._engine()
        try:
            return engine is not None and bool(await engine.get(f"/networks/{quote(name, safe='')}"))
        except Unavailable:
            return False

    async def _is_clusters(self, request: Request, name: str) -> bool:
        try:
            return bool(await self._ask(request, ("networks", name), method="GET", query={}))
        except (HttpError, StackdError):
            return False

    async def explained(self, error: HttpError) -> HttpError:
        """The refusal of a service; another one if the network that is missing is one of this node."""
        missing = _MISSING.fullmatch(error.text)
        if missing is None or not await self._is_here(missing[1]):
            return error
        return HttpError(403, f"the network {missing[1]} is one of this node: services join those with the driver overlay")


def _until(filters: Filters) -> str:
    """Seconds since 1970, "" if it doesn't matter when a network was made. Raises HttpError(400)."""
    for text in filters.values("until"):
        if text.replace(".", "", 1).isdigit():
            return text
        try:
            return str(time.time() - shorthand.duration(text) / SECOND)
        except StackdError:
            pass
        try:
            return str(datetime.fromisoformat(text).timestamp())
        except ValueError as error:
            raise HttpError(400, f'"{text}" is no time: write it as 10m, or as 2026-01-31T12:00:00Z') from error
    return ""

"""Docker's network endpoints, covering both cluster networks and the local Docker Engine's networks.

The cluster handles overlay networks. The Docker Engine handles all other networks and the containers on them.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Awaitable, Callable
from typing import Any, Protocol
from urllib.parse import quote, urlencode

import msgspec

from stackd.api.control.docker_api import DockerResponse
from stackd.api.node import ATTACH, DETACH, AttachRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import RpcRouter
from stackd.base.errors import StackdError, Unavailable
from stackd.base.time import SECOND, Instant
from stackd.daemon.docker_api.responses import BODY_BYTES, json_response, response_of
from stackd.daemon.engine_proxy import EngineProxy
from stackd.docker_api.filters import PruneFilters, decode_filters, parse_time
from stackd.docker_api.objects import SWARM
from stackd.docker_api.request import DockerApiRequest
from stackd.docker_api.spec_from_json import decode_json_object
from stackd.http.messages import Hijack, HttpError, Request, Response
from stackd.spec.redact import HIDDEN

HandlerResult = Response | Hijack

Prune = Callable[[EngineProxy], Awaitable[list[str]]]
"""Function that removes networks from a Docker Engine and returns their names."""

_STACKD_LABEL = "stackd.data"
"""Label on the Docker networks that stackd itself has created."""

_LOCAL = ("default", "bridge", "host", "none")
"""Network modes built into every Docker Engine."""

_MISSING = re.compile(r"network (\S+) not found")


class SendToLeader(Protocol):
    """Function that sends a Docker API request to the leader. Raises StackdError, or HttpError for an error status."""

    async def __call__(
        self, request: Request, path: tuple[str, ...], body: bytes = b"", method: str = "", query: dict[str, str] | None = None
    ) -> DockerResponse: ...


class NetworkHandlers:
    """Handlers of Docker's network endpoints. `own` makes RPC calls to this daemon, and is None for remote clients. `engine`
    returns the proxy to the local Docker Engine, or None if there is none. `ask` sends a request to the leader. `pass_on`
    forwards one to the Docker Engine, along with its body if that was already read. `prune_engine` prunes the Docker Engine's
    networks, if the caller may.
    """

    def __init__(
        self,
        own: RpcRouter | None,
        engine: Callable[[], EngineProxy | None],
        ask: SendToLeader,
        pass_on: Callable[[Request, bytes | None], Awaitable[Hijack]],
        prune_engine: Callable[[Request, Prune], Awaitable[list[str]]],
    ) -> None:
        self._local_router = own
        self._engine = engine
        self._send_to_leader = ask
        self._proxy = pass_on
        self._prune_engine = prune_engine

    async def handle(self, request: Request, path: tuple[str, ...], caller: Caller) -> HandlerResult:
        """Handle a network request on a manager. Raises StackdError or HttpError."""
        match request.head.method, path:
            case "GET" | "HEAD", ("networks",):
                return await self._list(request, path, caller)
            case "GET" | "HEAD", ("networks", _) if request.head.parameters.get("scope") not in (None, "", SWARM):
                return await self._proxy(request, None)
            case "GET" | "HEAD" | "DELETE", ("networks", _):
                return await self._inspect_or_remove(request, path)
            case "POST", ("networks", "create"):
                body = await request.body(BODY_BYTES)
                data = decode_json_object(body)
                if data.get("Driver") == "overlay" or data.get("Scope") == SWARM or self._engine() is None:
                    return response_of(await self._send_to_leader(request, path, body))
                return await self._proxy(request, body)
            case "POST", ("networks", "prune"):
                return await self._prune(request, path)
            case "POST", ("networks", reference, "connect" | "disconnect" as action):
                return await self._connect(request, reference, action, caller)
            case _:
                return await self._proxy(request, None)

    async def _list(self, request: Request, path: tuple[str, ...], caller: Caller) -> Response:
        ours: list[Any] = msgspec.json.decode((await self._send_to_leader(request, path)).body)
        engine = self._engine()
        data = await engine.get(f"/networks?{request.head.query}") if engine is not None else []
        local = [one for one in data if _STACKD_LABEL not in (one["Labels"] or {})]
        return json_response([*ours, *(local if caller.sees_values else map(_redact_options, local))])

    async def _inspect_or_remove(self, request: Request, path: tuple[str, ...]) -> HandlerResult:
        try:
            return response_of(await self._send_to_leader(request, path))
        except HttpError as error:
            if error.status != 404 or self._engine() is None or request.head.parameters.get("scope") == SWARM:
                raise
        return await self._proxy(request, None)

    async def _prune(self, request: Request, path: tuple[str, ...]) -> Response:
        """Remove unused networks from the cluster and, for admins, from the Docker Engine."""
        query = request.head.parameters
        filters = PruneFilters(DockerApiRequest(path=path, query=query), Instant(time.time_ns()))
        labels = {name: values for name, values in decode_filters(query.get("filters") or "{}").items() if name != "until"}
        until = "" if filters.until is None else f"{max(filters.until, 1) / SECOND:.9f}"  # by this node's clock and time zone
        response = await self._send_to_leader(request, path, query={"filters": json.dumps(labels), "until": until})
        removed = msgspec.json.decode(response.body)
        removed += await self._prune_engine(request, lambda engine: _prune_local_networks(engine, filters))
        return json_response({"NetworksDeleted": removed or None})

    async def _connect(self, request: Request, reference: str, action: str, caller: Caller) -> HandlerResult:
        """Connect a local Docker container to a cluster network, or disconnect it."""
        body = await request.body(BODY_BYTES)
        try:
            network = msgspec.json.decode((await self._send_to_leader(request, ("networks", reference), method="GET")).body)
        except HttpError as error:
            if error.status != 404:
                raise
            return await self._proxy(request, body)
        if self._local_router is None:
            raise HttpError(
                403, "to connect a container to a cluster network, use stackd's docker.sock on the container's node"
            )
        data = decode_json_object(body)
        endpoint_config = data.get("EndpointConfig") or {}
        if (
            any((endpoint_config.get("IPAMConfig") or {}).values())
            or endpoint_config.get("Aliases")
            or endpoint_config.get("Links")
        ):
            raise HttpError(400, "custom IP addresses, aliases and links are not supported on cluster networks")
        call = AttachRequest(network=network["Name"], container=str(data.get("Container") or ""))
        if action == "connect":
            await self._local_router.call(ATTACH, call, caller)
        else:
            await self._local_router.call(DETACH, call, caller)
        return Response(200)

    async def create_container(self, request: Request) -> Hijack:
        """Forward a container create request to the Docker Engine. Raises HttpError if it names a cluster network, which Docker
        doesn't know and would only reject when the container starts.
        """
        body = await request.body(BODY_BYTES)
        data = decode_json_object(body)
        mode = str((data.get("HostConfig") or {}).get("NetworkMode") or "default")
        for name in dict.fromkeys((mode, *((data.get("NetworkingConfig") or {}).get("EndpointsConfig") or {}))):
            is_plain = name in _LOCAL or name.startswith("container:") or await self._is_local_network(name)
            if not is_plain and await self._is_cluster_network(request, name):
                text = f"{name} is a cluster network: start the container without it"
                raise HttpError(400, f"{text}, then run `docker network connect {name} CONTAINER`")
        return await self._proxy(request, body)

    async def _is_local_network(self, name: str) -> bool:
        """Return True if the local Docker Engine has the network."""
        engine = self._engine()
        try:
            return engine is not None and bool(await engine.get(f"/networks/{quote(name, safe='')}"))
        except Unavailable:
            return False

    async def _is_cluster_network(self, request: Request, name: str) -> bool:
        try:
            return bool(await self._send_to_leader(request, ("networks", name), method="GET", query={}))
        except (HttpError, StackdError):
            return False

    async def explain_missing_network(self, error: HttpError) -> HttpError:
        """Return a clearer error if a service's "network not found" refers to a node-local network, and otherwise `error`
        itself.
        """
        missing = _MISSING.fullmatch(error.text)
        if missing is None or not await self._is_local_network(missing[1]):
            return error
        return HttpError(
            403, f"network {missing[1]} is local to this node: services can only use networks with the overlay driver"
        )


def _redact_options(network: dict[str, Any]) -> dict[str, Any]:
    """Return a Docker network's JSON with the values of its driver options and IPAM options hidden, because they may contain
    passwords.
    """

    def redact(part: dict[str, Any]) -> dict[str, Any]:
        return {**part, "Options": dict.fromkeys(part["Options"], HIDDEN)} if part.get("Options") else part

    return redact({**network, "IPAM": redact(network["IPAM"])} if network.get("IPAM") else network)


async def _prune_local_networks(engine: EngineProxy, filters: PruneFilters) -> list[str]:
    """Remove the Docker Engine's unused networks that the filters select, and return their names.

    Docker's own prune can't be told to spare stackd's networks in addition to those that the client's `label!` filter spares.
    """
    removed = []
    for network in await engine.get(f"/networks?{urlencode({'filters': json.dumps({'dangling': ['true']})})}"):
        labels = network["Labels"] or {}
        is_spared = _STACKD_LABEL in labels or network.get("ConfigOnly") or network["Scope"] == SWARM
        if not is_spared and filters.selects(labels, parse_time(network["Created"])):
            status, _ = await engine.request("DELETE", f"/networks/{network['Id']}")
            removed += [network["Name"]] if status == 204 else []  # Docker refuses if a container has just joined
    return removed

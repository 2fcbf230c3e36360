"""Docker's network endpoints, covering both cluster networks and the local Docker Engine's networks.

The cluster handles overlay networks. The Docker Engine handles all other networks and the containers on them.
"""

from __future__ import annotations

import asyncio
import json
import re
import time
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Protocol
from urllib.parse import quote, urlencode

import msgspec

from stackd.api.control.docker_api import DockerResponse
from stackd.api.rpc.method import Caller
from stackd.base.errors import Unavailable
from stackd.base.time import SECOND, Instant
from stackd.daemon.docker_api.responses import BODY_BYTES, json_response, response_of
from stackd.daemon.engine_proxy import STACKD_LABEL, EngineProxy
from stackd.docker_api.filters import PruneFilters, decode_filters, parse_time
from stackd.docker_api.node_networks import filter_networks, node_network_body
from stackd.docker_api.objects import SWARM
from stackd.docker_api.refusals import network_exists
from stackd.docker_api.request import DockerApiRequest
from stackd.docker_api.spec_from_json import decode_json_object
from stackd.engine.state.networks.properties import PREDEFINED
from stackd.http.messages import Hijack, HttpError, Request, Response
from stackd.spec.stack.redact import HIDDEN

if TYPE_CHECKING:
    from stackd.agent.executor.docker.attached_containers import AttachedContainers

HandlerResult = Response | Hijack

Prune = Callable[[EngineProxy], Awaitable[list[str]]]
"""Function that removes networks from a Docker Engine and returns their names."""

LEADER_SECONDS = 2.0
"""Time that the creation of a local network waits for the names of the cluster's networks."""

_NOT_ON_WORKER = "Cannot create a multi-host network from a worker node. Please create the network from a manager node."

_MISSING = re.compile(r"network (\S+) not found")


class SendToLeader(Protocol):
    """Function that sends a Docker API request to the leader. Raises StackdError, or HttpError for an error status."""

    async def __call__(
        self, request: Request, path: tuple[str, ...], body: bytes = b"", method: str = "", query: dict[str, str] | None = None
    ) -> DockerResponse: ...


class NetworkHandlers:
    """Handlers of Docker's network endpoints. `engine` returns the proxy to the local Docker Engine, or None if there is none.
    `ask` sends a request to the leader. `pass_on` forwards one to the Docker Engine, along with its body if that was already
    read. `prune_engine` prunes the Docker Engine's networks, if the caller may.
    """

    def __init__(
        self,
        engine: Callable[[], EngineProxy | None],
        ask: SendToLeader,
        pass_on: Callable[[Request, bytes | None], Awaitable[Hijack]],
        prune_engine: Callable[[Request, Prune], Awaitable[list[str]]],
    ) -> None:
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
                return await self._create(request, path)
            case "POST", ("networks", "prune"):
                return await self._prune(request, path)
            case _:
                return await self._proxy(request, None)

    async def _list(self, request: Request, path: tuple[str, ...], caller: Caller) -> Response:
        ours: list[Any] = msgspec.json.decode((await self._send_to_leader(request, path)).body)
        local = await self._local_networks(request) if caller.limit is None else []
        return json_response([*ours, *(local if caller.sees_values else map(_redact_options, local))])

    async def _local_networks(self, request: Request) -> list[Any]:
        """Return the Docker Engine's networks that match the request's filters, without those that stackd has created."""
        engine = self._engine()
        data = await engine.get(f"/networks?{request.head.query}") if engine is not None else []
        return [one for one in data if STACKD_LABEL not in (one["Labels"] or {})]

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

    async def _create(self, request: Request, path: tuple[str, ...]) -> HandlerResult:
        """Create a network in the cluster or in the local Docker Engine.

        The name must not already be in use in the other of the two.
        """
        body = await request.body(BODY_BYTES)
        data = {name.lower(): value for name, value in decode_json_object(body).items()}
        name = str(data.get("name") or "")
        if data.get("driver") == "overlay" or data.get("scope") == SWARM or self._engine() is None:
            local = await self._local_network(name)
            if local.get("Name") == name and local.get("Scope") != SWARM and STACKD_LABEL not in (local.get("Labels") or ()):
                raise network_exists(name)
            return response_of(await self._send_to_leader(request, path, body))
        if name in await self._cluster_network_names(request):
            raise network_exists(name)
        return await self._proxy(request, body)

    async def _cluster_network_names(self, request: Request) -> list[str]:
        """Return the names of the cluster's networks, or none without a leader, so that the Docker Engine stays usable."""
        try:
            async with asyncio.timeout(LEADER_SECONDS):
                response = await self._send_to_leader(request, ("networks",), method="GET", query={})
        except TimeoutError, Unavailable:
            return []
        return [network["Name"] for network in msgspec.json.decode(response.body) if not network.get("Ingress")]

    async def _local_network(self, word: str) -> dict[str, Any]:
        """Return the JSON of the Docker Engine's network with this name or ID, or {}."""
        engine = self._engine()
        try:
            return await engine.get(f"/networks/{quote(word, safe='')}") if engine is not None and word else {}
        except Unavailable:
            return {}

    async def write_service(self, request: Request, path: tuple[str, ...], body: bytes) -> DockerResponse:
        """Send a request that creates or updates a service to the leader. The networks `host` and `bridge` may be given by the
        IDs that they have on this node. Raises StackdError or HttpError.
        """
        try:
            return await self._send_to_leader(request, path, body)
        except HttpError as error:
            missing = _MISSING.fullmatch(error.text)
            if missing is None or not (local := await self._local_network(missing[1])):
                raise
        if local["Name"] not in PREDEFINED:
            text = "Only networks scoped to the swarm can be used, such as those created with the overlay driver."
            raise HttpError(403, f"The network {local['Name']} cannot be used with services. {text}")
        renamed = _with_target(decode_json_object(body), missing[1], local["Name"])
        return await self._send_to_leader(request, path, msgspec.json.encode(renamed))

    async def handle_on_worker(self, request: Request, path: tuple[str, ...], containers: AttachedContainers) -> HandlerResult:
        """Handle a network request on a worker, which knows the cluster networks that its containers use."""
        known = [
            node_network_body(network, attachable=containers.is_attachable(id)) for id, network in containers.networks.items()
        ]
        match request.head.method, path:
            case "GET", ("networks",):
                ours = filter_networks(known, DockerApiRequest(path=path, query=request.head.parameters))
                return json_response([*ours, *await self._local_networks(request)])
            case "GET", ("networks", word) if request.head.parameters.get("scope") in (None, "", SWARM):
                found = [one for one in known if word in (one["Name"], one["Id"])]
                if not found and word and not await self._local_network(word):
                    found = [one for one in known if one["Id"].startswith(word)]
                if len(found) == 1:
                    return json_response(found[0])
            case "POST", ("networks", "create"):
                body = await request.body(BODY_BYTES)
                if {name.lower(): value for name, value in decode_json_object(body).items()}.get("driver") == "overlay":
                    raise HttpError(403, _NOT_ON_WORKER)
                return await self._proxy(request, body)
        return await self._proxy(request, None)


def _with_target(value: Any, target: str, name: str) -> Any:
    """Return a service spec's JSON with `name` in place of the network `target`."""
    if isinstance(value, dict):
        return {
            key: name if key.lower() == "target" and item == target else _with_target(item, target, name)
            for key, item in value.items()
        }
    return [_with_target(item, target, name) for item in value] if isinstance(value, list) else value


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
        is_spared = STACKD_LABEL in labels or network.get("ConfigOnly") or network["Scope"] == SWARM
        if not is_spared and filters.selects(labels, parse_time(network["Created"])):
            status, _ = await engine.request("DELETE", f"/networks/{network['Id']}")
            removed += [network["Name"]] if status == 204 else []  # Docker refuses if a container has just joined
    return removed

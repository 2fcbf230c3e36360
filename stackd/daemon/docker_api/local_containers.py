"""Docker's endpoints for the local Docker Engine's containers, as far as cluster networks affect them.

The engine doesn't know these networks. They are taken out of requests and attached by stackd, and added to the responses.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Protocol
from urllib.parse import quote

import msgspec

from stackd.api.cluster import FoundNetwork
from stackd.api.rpc.method import Caller
from stackd.base.errors import NotFound, Refused, StackdError
from stackd.base.ids import TaskId
from stackd.base.numbers import whole_number
from stackd.daemon.docker_api.responses import BODY_BYTES, JSON, json_response
from stackd.daemon.engine_proxy import STACKD_LABEL, EngineProxy
from stackd.daemon.roles.attached_containers import EndpointRequest, NodeAttachments
from stackd.docker_api.containers import TASK_LABEL
from stackd.docker_api.errors import with_explanation
from stackd.docker_api.filters import decode_filters
from stackd.docker_api.spec_from_json import convert_json, decode_json_object
from stackd.http.messages import Hijack, HttpError, Request, Response
from stackd.spec.docker.api_object import ApiObject
from stackd.util.shielding import shielded

if TYPE_CHECKING:
    from stackd.agent.executor.docker.attached_containers import AttachedContainers

HandlerResult = Response | Hijack

_BUILT_IN = ("", "default", "bridge", "host", "none")
"""Network modes that every Docker Engine has."""

_TASK_FILTER_VALUES = {"true": True, "1": True, "false": False, "0": False}


class AskEngine(Protocol):
    """Function that sends a client's request to the Docker Engine, optionally with another body or query, and returns the
    status and body of the response. Raises StackdError, also if the client may not use the engine.
    """

    async def __call__(self, request: Request, body: bytes = b"", query: dict[str, str] | None = None) -> tuple[int, bytes]: ...


class _Addresses(ApiObject, frozen=True):
    v4: str = msgspec.field(name="IPv4Address", default="")
    v6: str = msgspec.field(name="IPv6Address", default="")


class _Endpoint(ApiObject, frozen=True):
    aliases: tuple[str, ...] = ()
    links: tuple[str, ...] = ()
    addresses: _Addresses = msgspec.field(name="IPAMConfig", default=_Addresses())

    def on(self, network: str) -> EndpointRequest:
        if self.links:
            raise HttpError(400, "links are not supported on cluster networks: use the container's name or an alias")
        return EndpointRequest(network, self.aliases, tuple(filter(None, (self.addresses.v4, self.addresses.v6))))


class _HostConfig(ApiObject, frozen=True):
    network_mode: str = ""
    mounts: tuple[Any, ...] = ()


class _Networking(ApiObject, frozen=True):
    endpoints_config: dict[str, _Endpoint] = msgspec.field(default_factory=dict)


class _Creation(ApiObject, frozen=True):
    """The fields of a container create request that are changed for cluster networks."""

    image: str = ""
    entrypoint: str | tuple[str, ...] = ()
    cmd: str | tuple[str, ...] = ()
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    host_config: _HostConfig = _HostConfig()
    networking_config: _Networking = _Networking()


class _Connection(ApiObject, frozen=True):
    container: str = ""
    endpoint_config: _Endpoint = _Endpoint()


class LocalContainerHandlers:
    """Handlers for one request about the containers of a node that runs its tasks with Docker. `pass_on` gives the request to
    the engine unchanged, along with its body if that was already read.
    """

    def __init__(
        self,
        attachments: NodeAttachments,
        containers: AttachedContainers,
        engine: EngineProxy,
        ask: AskEngine,
        pass_on: Callable[[Request, bytes | None], Awaitable[Hijack]],
    ) -> None:
        self._attachments = attachments
        self._containers = containers
        self._engine = engine
        self._ask = ask
        self._pass_on = pass_on

    async def list(self, request: Request) -> Response:
        """List containers. The filters `network` and `is-task` are applied here, and with them the limit."""
        query = request.head.parameters
        filters = decode_filters(query.get("filters") or "{}")
        networks, is_task = filters.pop("network", []), filters.pop("is-task", [])
        if wrong := [word for word in is_task if word not in _TASK_FILTER_VALUES]:
            raise HttpError(400, f"invalid filter 'is-task={wrong[0]}'")
        limit = whole_number(query.get("limit", "")) if networks or is_task else None
        if networks or is_task:
            query = {**query, "filters": json.dumps(filters), **({"limit": "-1", "all": "1"} if limit else {})}
        status, body = await self._ask(request, query=query)
        if status != 200:
            return Response(status, body, JSON)
        kinds = {_TASK_FILTER_VALUES[word] for word in is_task} or {True, False}
        found = [
            container
            for container in map(self._containers.for_client, json.loads(body))
            if (TASK_LABEL in (container.get("Labels") or ())) in kinds and (not networks or _is_on(container, networks))
        ]
        return json_response(found[: limit or None])

    async def inspect(self, request: Request) -> Response:
        status, body = await self._ask(request)
        return json_response(self._containers.for_client(json.loads(body))) if status == 200 else Response(status, body, JSON)

    async def create(self, request: Request, caller: Caller) -> HandlerResult:
        """Create a container, and give it addresses on the cluster networks that the request names."""
        body = await request.body(BODY_BYTES)
        try:
            data = decode_json_object(body)
            wanted = convert_json(data, _Creation)
        except HttpError:
            return await self._pass_on(request, body)  # for Docker's own error
        endpoints = {wanted.host_config.network_mode: _Endpoint(), **wanted.networking_config.endpoints_config}
        overlays = {name: found for name in endpoints if (found := await self._attachable(name, caller)) is not None}
        if not overlays:
            return await self._pass_on(request, body)
        requests = {found.id: endpoints[name].on(found.name) for name, found in overlays.items()}
        return await shielded(self._create_attached(request, caller, data, overlays, [*requests.values()]))

    async def _create_attached(
        self,
        request: Request,
        caller: Caller,
        data: Any,
        overlays: dict[str, FoundNetwork],
        endpoints: Sequence[EndpointRequest],
    ) -> Response:
        """Create a container whose program waits until its networks are ready, and attach it to its cluster networks.

        On failure, leave nothing behind.
        """
        has_egress = not all(network.internal for network in overlays.values())
        async with self._containers.gated(data, overlays, has_egress=has_egress) as creation:
            status, body = await self._ask(request, json.dumps(creation.body).encode())
            if status != 201:
                return Response(status, body, JSON)
            container = TaskId(json.loads(body)["Id"])
            try:
                name = (await self._engine.get(f"/containers/{container}/json"))["Name"].removeprefix("/")
                for endpoint in endpoints:
                    await self._attachments.attach(container, name, endpoint, caller)
            except StackdError:
                await self._engine.request("DELETE", f"/containers/{container}?force=1&v=1")
                raise
            creation.container = container
        return Response(status, body, JSON)

    async def _attachable(self, name: str, caller: Caller) -> FoundNetwork | None:
        """Return the cluster network with this name or ID, or None if the name should be passed on to the Docker Engine.

        Raises HttpError if containers can't join the network.
        """
        if name in _BUILT_IN or name.startswith("container:") or await self._is_local_network(name):
            return None
        try:
            network = await self._attachments.find_network(name, caller)
        except NotFound:
            return None
        if not network.attachable:
            raise _not_attachable(name)
        self._attachments.check_supported()
        return network

    async def _is_local_network(self, name: str) -> bool:
        """Return True if the local Docker Engine has this network.

        Docker networks that stackd created don't count on a node that supports overlay networks.
        """
        status, body = await self._engine.request("GET", f"/networks/{quote(name, safe='')}")
        if status != 200:
            return status != 404
        return STACKD_LABEL not in (json.loads(body).get("Labels") or ()) or not self._attachments.is_supported

    async def start(self, request: Request, word: str) -> HandlerResult:
        """Start or restart a container, and wait until it is connected to its cluster networks."""
        if (container := self._containers.attached_id(word)) is None:
            return await self._pass_on(request, None)
        status, body = await self._ask(request, await request.body(BODY_BYTES))
        if status == 204:
            await self._containers.wait_started(container)
        return Response(status, body, JSON if body else {})

    async def rename(self, request: Request, word: str, caller: Caller) -> HandlerResult:
        """Rename a container, also in the DNS of its cluster networks."""
        if (container := self._containers.attached_id(word)) is None:
            return await self._pass_on(request, None)
        status, body = await self._ask(request)
        name = request.head.parameters.get("name", "").removeprefix("/")
        for endpoint in self._containers.endpoints(container)[:1] if status == 204 else ():
            await self._attachments.attach(container, name, EndpointRequest(endpoint.name), caller)
        return Response(status, body, JSON if body else {})

    async def connect(self, request: Request, network: str, action: str, caller: Caller) -> HandlerResult:
        """Connect a container to a network, or disconnect it."""
        body = await request.body(BODY_BYTES)
        if await self._is_local_network(network):
            return await self._pass_on(request, body)
        wanted = convert_json(decode_json_object(body), _Connection)
        try:
            if action == "disconnect":
                await self._attachments.detach(network, wanted.container, caller)
            else:
                container, name = await self._containers.find(wanted.container, may_be_stopped=True)
                await self._attachments.attach(container, name, wanted.endpoint_config.on(network), caller)
        except (NotFound, Refused) as error:
            if error.code == "object.unknown":
                raise HttpError(404, f"network {network} not found") from error
            if error.code == "network.container.unknown" and action == "connect":
                raise with_explanation(HttpError(404, f"No such container: {wanted.container}"), error) from error
            with suppress(StackdError):
                if action == "connect" and not (await self._attachments.find_network(network, caller)).attachable:
                    raise _not_attachable(network) from error
            raise
        return Response(200)


def _is_on(container: Any, networks: list[str]) -> bool:
    joined = (container.get("NetworkSettings") or {}).get("Networks") or {}
    return any(word == name or one.get("NetworkID", "").startswith(word) for word in networks for name, one in joined.items())


def _not_attachable(name: str) -> HttpError:
    reason = f"rpc error: code = PermissionDenied desc = network {name} not manually attachable"
    return HttpError(403, f"Could not attach to network {name}: {reason}: create the network with --attachable")

"""The Docker-compatible API's router. stackd handles the Swarm endpoints, and all others are proxied to the local Docker
Engine.

Access to the API's Unix socket gives full access to the Docker Engine, so only the daemon's own user may open it, and browsers
are rejected.
"""

from __future__ import annotations

import re
import time
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import TYPE_CHECKING, Any
from urllib.parse import quote, unquote

import msgspec

from stackd.api.agent.task_request import TaskRequest, is_task_request
from stackd.api.cluster import UPDATE_NODE
from stackd.api.control.docker_api import FOLLOW_DOCKER, READ_DOCKER, WRITE_DOCKER, DockerRequest, DockerResponse
from stackd.api.control.logs import LOGS
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import RpcRouter
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.time import SECOND
from stackd.daemon.docker_api.access import DockerAccess
from stackd.daemon.docker_api.audit import EngineAudit, is_audited
from stackd.daemon.docker_api.containers import forward_to_task
from stackd.daemon.docker_api.events import merge_streams
from stackd.daemon.docker_api.exec import ExecInstances
from stackd.daemon.docker_api.leader_retry import call_leader
from stackd.daemon.docker_api.local_containers import LocalContainerHandlers
from stackd.daemon.docker_api.logs import FRAMES, RAW, log_frames, logs_request, parse_log_format
from stackd.daemon.docker_api.networks import NetworkHandlers, Prune
from stackd.daemon.docker_api.nodes import node_change, remove_node
from stackd.daemon.docker_api.responses import BODY_BYTES, error_response, json_response, response_of
from stackd.daemon.docker_api.swarm import SwarmHandlers
from stackd.daemon.docker_api.system import SystemHandlers
from stackd.daemon.engine_proxy import EngineProxy
from stackd.daemon.roles.attached_containers import NodeAttachments
from stackd.daemon.roles.base import EXCLUDED, IDLE, LOCKED, WORKER, Role
from stackd.docker_api.containers import TASK_LABEL
from stackd.docker_api.errors import http_error
from stackd.docker_api.events import EventQuery
from stackd.docker_api.refusals import node_wording, worded
from stackd.docker_api.request import DockerApiRequest
from stackd.docker_api.swarm import ignored_settings_warnings
from stackd.http.messages import Hijack, HttpError, Request, Response

if TYPE_CHECKING:
    from stackd.manager.auth.authorization import Authorizer

HandlerResult = Response | Hijack

_PATH = re.compile(r"^(?:/v(\d{1,9})\.(\d{1,9}))?/(.*)$")
_CLUSTER_ENDPOINTS = ("swarm", "nodes", "services", "tasks", "configs", "secrets")
_CONTAINER_ENDPOINTS = ("json", "exec", "logs")
"""Docker's `/containers/ID/...` endpoints that this daemon serves for tasks, in addition to those that it forwards to the
task's node (`api.agent.task_request`).
"""

MANAGER_STATE, WORKER_STATE = "active/manager", "active/worker"
_STATES = {IDLE: "inactive", LOCKED: "locked", WORKER: WORKER_STATE, EXCLUDED: WORKER_STATE}

_BROWSER_HEADERS = frozenset({"origin", "sec-fetch-mode", "sec-fetch-site"})
"""Headers that identify a request as coming from a browser."""

_READS = ("GET", "HEAD")
_NO_LOGINS = ("", "e30=", "e30")
"""Values of X-Registry-Auth that mean no credentials. The Docker CLI sends an empty object in base64."""

OVERRIDE = "x-stackd-override"
"""HTTP header with which a Docker client may change objects that are deployed from a watched git repository or directory.
Without it, such changes are refused.
"""


class DockerApi:
    """Handles the Docker API requests that arrive on one Unix socket or TLS port. `role` and `node_id` return the node's
    current role (such as manager or worker) and ID. `engine_address` returns the address of its Docker Engine, or "" if it has
    none.
    """

    def __init__(
        self,
        role: Callable[[], Role],
        node_id: Callable[[], str],
        engine_address: Callable[[], str],
        caller: Callable[[Request], Caller],
        authorizer: Callable[[], Authorizer] | None = None,
        own: RpcRouter | None = None,
        *,
        attachments: NodeAttachments | None = None,
        allows_browsers: bool = False,
    ) -> None:
        """Create the Docker API handler. `caller` authenticates a request or raises Refused. `authorizer` is None if every
        caller is an admin. `own` makes RPC calls that act on this daemon, such as joining a cluster, and is None if clients may
        not make them. `attachments` puts local containers on cluster networks.
        `allows_browsers` is for the tasks' socket, where programs such as Portainer relay a browser's headers.
        """
        self._access = DockerAccess(authorizer)
        self._audit = EngineAudit(lambda: self._role().calls, node_id)
        self._allows_browsers = allows_browsers
        self._role = role
        self._node_id = node_id
        self._engine_address = engine_address
        self._caller = caller
        self._engine_proxy: EngineProxy | None = None
        self._system = SystemHandlers(self._engine_if_any)
        self._attachments = attachments
        self._execs = ExecInstances()
        self._swarm_handlers = SwarmHandlers(own, lambda: self._role().calls)
        self._network_handlers = NetworkHandlers(
            self._engine_if_any, self._send_to_leader, self._proxy, self._prune_engine_networks
        )

    async def handle(self, request: Request) -> HandlerResult:
        """Handle a request, converting errors to Docker's error format."""
        try:
            answered = await self._route(request)
        except StackdError as error:
            answered = error_response(http_error(error))
        except HttpError as error:
            answered = error_response(error)
        if isinstance(answered, Hijack):
            return answered
        return await self._system.with_common_headers(answered)

    async def _route(self, request: Request) -> HandlerResult:
        if not (self._allows_browsers or _BROWSER_HEADERS.isdisjoint(request.head.headers)):
            raise HttpError(403, "requests from browsers are not allowed")
        found = _PATH.match(request.head.path)
        if found is None:
            raise HttpError(404, "page not found")
        if found[1]:
            await self._system.check_version(int(found[1]), int(found[2]))
        path, method = _segments(request), request.head.method
        if path != ("_ping",):  # clients negotiate the version with it, and report only the error of their next request
            self._access.check_user(self._caller(request))
        match path:
            case ("_ping",):
                return self._system.ping(self._state())
            case ("version",):
                return json_response(await self._system.version())
            case ("info",):
                return json_response(await self._info(request))
            case ("events",) if self._state() == MANAGER_STATE:
                return self._events(request, path)
            case ("services" | "tasks", _, "logs"):
                return await self._logs(request, path)
            case ("distribution", *_, "json") if self._state() == MANAGER_STATE and not _has_login(request):
                return response_of(await self._send_to_leader(request, path))
            case ("containers", "json") if method == "GET" and (local := self._local_containers(request)):
                return await local.list(request)
            case ("containers", "create") if method == "POST" and (local := self._local_containers(request)):
                return await local.create(request, self._caller(request))
            case ("containers", word, "start" | "restart") if method == "POST" and (local := self._local_containers(request)):
                return await local.start(request, word)
            case ("containers", word, "rename") if method == "POST" and (local := self._local_containers(request)):
                return await local.rename(request, word, self._caller(request))
            case ("networks", word, "connect" | "disconnect" as action) if method == "POST" and (
                local := self._local_containers(request)
            ):
                return await local.connect(request, word, action, self._caller(request))
            case ("containers", word, step) if step in _CONTAINER_ENDPOINTS or is_task_request(method, step):
                return await self._container(request, path, word)
            case ("exec", exec_id, step) if exec_id in self._execs:
                return await self._exec(request, exec_id, step)
            case ("networks", *_):
                return await self._networks(request, path)
            case ("swarm", *_):
                return await self._handle_swarm(request, path)
            case (first, *_) if first in _CLUSTER_ENDPOINTS:
                if request.head.method not in _READS:
                    return await self._change(request, path)
                return response_of(await self._send_to_leader(request, path))
            case _:
                return await self._proxy(request)

    # The local Docker Engine

    def _engine(self) -> EngineProxy:
        """Return the proxy to the local Docker Engine. Raises Unavailable if the node has none."""
        address = self._engine_address()
        if not address:
            raise Unavailable("docker.engine.none", "this node runs its tasks without a Docker Engine")
        if self._engine_proxy is None or self._engine_proxy.address != address:
            self._engine_proxy = EngineProxy(address)
        return self._engine_proxy

    async def _proxy(self, request: Request, body: bytes | None = None) -> Hijack:
        """Proxy a request to the Docker Engine. Raises Refused for non-admins."""
        caller = self._caller(request)
        async with self._access.while_admin(caller):
            if not self._engine_address() and request.head.method == "GET" and (kind := _inspected_kind(_segments(request))):
                raise HttpError(404, f"No such {kind}: this node runs its tasks without a Docker Engine")
            engine = self._engine()
            await self._record(request, caller)
            return self._access.guard_connection(caller, await engine.forward(request.head, body))

    async def _ask_engine(self, request: Request, body: bytes = b"", query: dict[str, str] | None = None) -> tuple[int, bytes]:
        """Send a request to the Docker Engine, and return the response's status and body. Raises Refused for non-admins."""
        caller = self._caller(request)
        async with self._access.while_admin(caller):
            await self._record(request, caller)
            return await self._engine().relay(request.head, body, query)

    def _local_containers(self, request: Request) -> LocalContainerHandlers | None:
        """Return the handlers for containers on cluster networks, or None if the node or the caller has no such containers."""
        containers = self._attachments.containers if self._attachments is not None else None
        if self._attachments is None or containers is None or not self._has_engine(self._caller(request)):
            return None
        return LocalContainerHandlers(self._attachments, containers, self._engine(), self._ask_engine, self._proxy)

    async def _networks(self, request: Request, path: tuple[str, ...]) -> HandlerResult:
        caller, state = self._caller(request), self._state()
        if state == MANAGER_STATE:
            return await self._network_handlers.handle(request, path, caller)
        if state == WORKER_STATE and self._attachments and (containers := self._attachments.containers):
            self._access.check_admin(caller)
            return await self._network_handlers.handle_on_worker(request, path, containers)
        return await self._proxy(request)

    async def _prune_engine_networks(self, request: Request, prune: Prune) -> list[str]:
        """Remove the Docker Engine's unused networks if the caller may access it, and return their names."""
        caller = self._caller(request)
        if not self._has_engine(caller):
            return []
        async with self._access.while_admin(caller):
            await self._record(request, caller)
            return await prune(self._engine())

    async def _record(self, request: Request, caller: Caller) -> None:
        """Write a request that is proxied to the Docker Engine to the cluster's audit log, if it is of an audited kind. Do
        nothing unless this node is a manager.
        """
        path = _segments(request)
        if self._state() == MANAGER_STATE and is_audited(request.head, path):
            await self._audit.record(caller, request.head.method, quote("/".join(("", *path)), safe="/:@"))

    def _engine_if_any(self) -> EngineProxy | None:
        return self._engine() if self._engine_address() else None

    def _state(self) -> str:
        try:
            return _STATES.get(self._role().state, MANAGER_STATE)
        except Unavailable:
            return "pending"

    async def _info(self, request: Request) -> dict[str, Any]:
        """Return the Docker Engine's `/info`, with the Swarm section describing the stackd cluster."""
        data = await self._system.host_info()
        swarm = await self._swarm(request)
        idle = ignored_settings_warnings(swarm["Cluster"]["Spec"]) if "Cluster" in swarm else []
        return {**data, "Swarm": swarm, "Warnings": [*(data.get("Warnings") or ()), *idle] or None}

    async def _swarm(self, request: Request) -> Any:
        state = self._state()
        problem = ""
        if state == MANAGER_STATE:
            try:
                return msgspec.json.decode((await self._send_to_leader(request, ("info",))).body)
            except StackdError as error:  # there is no leader, or this node is being demoted
                state = self._state()
                problem = http_error(error).text if state == MANAGER_STATE else ""
        word = state.partition("/")[0]
        fields = {
            "NodeID": self._node_id() if word == "active" else "",
            "LocalNodeState": word,
            "ControlAvailable": bool(problem),
        }
        return {**fields, **await self._swarm_handlers.local_node_info(self._caller(request)), "Error": problem}

    async def _handle_swarm(self, request: Request, path: tuple[str, ...]) -> Response:
        caller = self._caller(request)

        async def read(word: str) -> Any:
            return msgspec.json.decode((await self._send_to_leader(request, (word,), method="GET")).body)

        if request.head.method in _READS:
            if path == ("swarm", "unlockkey"):
                return json_response(await self._swarm_handlers.unlock_key(caller))
            response = await self._send_to_leader(request, path)
            return json_response(await self._swarm_handlers.with_join_tokens(msgspec.json.decode(response.body), caller))
        asked = DockerApiRequest(path=path, query=request.head.parameters)
        answered = await self._swarm_handlers.change(asked, await request.body(BODY_BYTES), caller, read)
        return Response(200) if answered is None else json_response(answered)

    # The cluster

    async def _send_to_leader(
        self, request: Request, path: tuple[str, ...], body: bytes = b"", method: str = "", query: dict[str, str] | None = None
    ) -> DockerResponse:
        """Send a Docker API request to the leader. Raises StackdError, or HttpError for an error status."""
        headers, method = request.head.headers, method or request.head.method
        rpc_request = DockerRequest(
            method=method,
            path=path,
            query=request.head.parameters if query is None else query,
            node=self._node_id(),
            body=body,
            override=headers.get(OVERRIDE, "").strip() not in ("", "0"),
            has_login=_has_login(request),
        )
        changes = method not in _READS
        call = WRITE_DOCKER if changes else READ_DOCKER
        response = await call_leader(lambda: self._role().calls, call, rpc_request, self._caller(request), changes=changes)
        if response.status >= 400:
            raise HttpError(response.status, msgspec.json.decode(response.body)["message"])
        return response

    async def _logs(self, request: Request, path: tuple[str, ...]) -> Response:
        """Stream the logs of a service or task from all nodes."""
        asked = DockerApiRequest(path=path, query=request.head.parameters)
        inspected = msgspec.json.decode((await self._send_to_leader(request, path[:2], method="GET")).body)
        form, rpc_request = parse_log_format(asked, inspected), logs_request(inspected["ID"], asked)
        lines = self._role().calls.stream(LOGS, rpc_request, self._caller(request))
        return Response(200, log_frames(lines, form), {"Content-Type": RAW if form.has_terminal else FRAMES})

    def _events(self, request: Request, path: tuple[str, ...]) -> Response:
        """Stream the events of the cluster and of the local Docker Engine."""
        until = EventQuery(DockerApiRequest(path=path, query=request.head.parameters)).until
        seconds = None if until is None else max(0.0, until / SECOND - time.time())
        rpc_request = DockerRequest(method="GET", path=path, query=request.head.parameters, seconds=seconds)
        calls, caller = self._role().calls, self._caller(request)
        self._access.check_events(caller)

        async def ours() -> AsyncGenerator[bytes]:
            async with aclosing(calls.stream(FOLLOW_DOCKER, rpc_request, caller)) as responses:
                async for response in responses:
                    yield response.body

        engine = [self._engine().lines(f"/events?{request.head.query}")] if self._has_engine(caller) else []
        body = merge_streams(ours(), *engine, endless=seconds is None)
        return Response(200, self._access.guard_events(caller, body), {"Content-Type": "application/json"})

    async def _container(self, request: Request, path: tuple[str, ...], word: str) -> HandlerResult:
        """Handle a Docker request for the container with the name or ID `word`. Proxy it to the local Docker Engine, unless it
        refers to a task on another node or a task run without Docker, which stackd serves itself.
        """
        data = await self._find_remote_task(request, word)
        if data is None:
            local = self._local_containers(request) if (request.head.method, path[2]) == ("GET", "json") else None
            return await (local.inspect(request) if local else self._proxy(request))
        task = data["Config"]["Labels"][TASK_LABEL]
        match path[2]:
            case "json" if (
                word == task
            ):  # `docker exec` and `docker inspect` both ask this, so the answer describes both objects
                described = await self._send_to_leader(request, ("tasks", task), method="GET")
                return json_response(data | msgspec.json.decode(described.body))
            case "json":
                return json_response(data)
            case "logs":
                return await self._logs(request, ("tasks", task, "logs"))
            case "exec":
                self._access.check_admin(self._caller(request))
                made = self._execs.create(data, await request.body(BODY_BYTES))
                return Response(201, msgspec.json.encode(made) + b"\n", {"Content-Type": "application/json"})
            case step:
                self._access.check_admin(self._caller(request))
                rpc_request = TaskRequest(request.head.method, step, request.head.parameters)
                return await forward_to_task(self._role().calls, self._caller(request), task, rpc_request, request)

    async def _find_remote_task(self, request: Request, word: str) -> Any:
        """Return the container inspect JSON of the cluster task with the name or ID `word`, or None if the local Docker Engine
        should handle the request. Docker is checked first because it also works while there is no Raft leader.
        """
        if self._state() != MANAGER_STATE or await self._is_local_container(word):
            return None
        try:
            return msgspec.json.decode((await self._send_to_leader(request, ("containers", word), method="GET")).body)
        except HttpError, StackdError:
            return None

    async def _is_local_container(self, word: str) -> bool:
        try:
            return bool(await self._engine().get(f"/containers/{quote(word, safe='')}/json"))
        except Unavailable:
            return False

    async def _exec(self, request: Request, exec_id: str, step: str) -> HandlerResult:
        calls, caller, asked = (
            self._role().calls,
            self._caller(request),
            DockerApiRequest(path=(), query=request.head.parameters),
        )
        self._access.check_admin(caller)
        match step:
            case "start":
                return await self._execs.start(calls, caller, exec_id, request)
            case "resize":
                await self._execs.resize(calls, caller, exec_id, asked.number("h"), asked.number("w"))
                return Response(200)
            case "json":
                return json_response(self._execs.inspect(exec_id))
            case _:
                raise HttpError(404, "page not found")

    def _has_engine(self, caller: Caller) -> bool:
        """Return True if the node has a Docker Engine and the caller may access it."""
        try:
            self._access.check_admin(caller)
        except Refused:
            return False
        return bool(self._engine_address())

    async def _change(self, request: Request, path: tuple[str, ...]) -> HandlerResult:
        """Handle a Docker API request that creates, updates or removes a service, node, config or secret."""
        body = await request.body(BODY_BYTES)
        if path[0] == "nodes":
            return await self._change_node(request, path, body)
        send = self._network_handlers.write_service if path[0] == "services" else self._send_to_leader
        return response_of(await send(request, path, body))

    async def _change_node(self, request: Request, path: tuple[str, ...], body: bytes) -> Response:
        caller, query = self._caller(request), request.head.parameters
        match request.head.method, path:
            case "POST", ("nodes", word, "update"):
                current = msgspec.json.decode((await self._send_to_leader(request, ("nodes", word), method="GET")).body)
                change = node_change(current, query.get("version", ""), body)
                with worded(node_wording(current["ID"])):
                    await call_leader(lambda: self._role().calls, UPDATE_NODE, change, caller)
            case "DELETE", ("nodes", word):
                current = msgspec.json.decode((await self._send_to_leader(request, ("nodes", word), method="GET")).body)
                force = DockerApiRequest(path=path, query=query).is_true("force")
                with worded(node_wording(current["ID"])):
                    await remove_node(lambda: self._role().calls, current, caller, force=force)
            case _:
                raise HttpError(404, "page not found")
        return Response(200)


def _segments(request: Request) -> tuple[str, ...]:
    """Return the decoded segments of a request's path, without the API version."""
    found = _PATH.match(request.head.path)
    return tuple(unquote(part) for part in found[3].rstrip("/").split("/")) if found else ()


def _inspected_kind(path: tuple[str, ...]) -> str:
    """Return the kind of Docker Engine object that a GET request inspects, or "". `docker inspect` tries one after another."""
    match path:
        case ("containers" | "images" | "plugins" as kind, _, *_, "json") | ("volumes" as kind, _):
            return kind[:-1]
        case _:
            return ""


def _has_login(request: Request) -> bool:
    """Return True if the client sent its own registry credentials."""
    return request.head.headers.get("x-registry-auth", "") not in _NO_LOGINS

"""The leader's side of the Docker-compatible API. Reads use the in-memory cluster state, and writes are submitted as commands
to the loop that changes it. The code for both is imported at the first request, because many clusters never get one.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from functools import cached_property
from typing import TYPE_CHECKING

import msgspec

from stackd.api.control.docker_api import (
    FOLLOW_DOCKER,
    READ_DOCKER,
    RECORD_ENGINE_REQUEST,
    WRITE_DOCKER,
    DockerRequest,
    DockerResponse,
    EngineRequestRecord,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.docker_api.errors import error_body, without_rpc_prefix
from stackd.docker_api.events import DockerEventLog, EventQuery
from stackd.docker_api.request import DockerApiRequest
from stackd.engine.admit.inputs import RecordAction
from stackd.engine.state.model import Row
from stackd.engine.state.values import UserRole
from stackd.engine.state.view import View
from stackd.http.messages import HttpError
from stackd.manager.auth.limited_state import LimitedStates
from stackd.manager.control.objects import ObjectHandlers
from stackd.manager.core.faults import Work
from stackd.manager.core.interfaces import Execute, OffLoop
from stackd.manager.core.lookup import node_name
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.views.contained import AREA
from stackd.spec.docker.body import Body
from stackd.spec.syntax import shorthand
from stackd.util.imports import import_in_thread

if TYPE_CHECKING:
    from stackd.docker_api.service_cache import ServiceListCache
    from stackd.manager.control.docker_api_writes import DockerWrites

AUDITED_REQUEST_LENGTH = 200
"""Maximum length of a Docker Engine API request as quoted in an audit event. It fits a path with a full container ID."""


class DockerApiHandlers:
    """RPC handlers for the Docker API requests that nodes receive from Docker clients and forward to the leader. `node_id` is
    this manager's node.
    """

    def __init__(
        self, writer: Writer, node_id: NodeId, command: Execute, objects: ObjectHandlers, tags: TagResolver, off_loop: OffLoop
    ) -> None:
        """Create the Docker API handlers. `command` submits state changes, `objects` creates configs and secrets, and `tags`
        resolves image tags.
        """
        self._writer = writer
        self._node_id = node_id
        self._command = command
        self._tags = tags
        self._off_loop = off_loop
        self._objects = objects
        self._events = DockerEventLog(self._view)
        self._service_cache: ServiceListCache | None = None
        self._limited_states = LimitedStates()
        writer.listen(self._events.notice)

    def _view(self) -> View:
        return self._writer.view

    @cached_property
    def _writes(self) -> DockerWrites:
        from stackd.manager.control.docker_api_writes import DockerWrites

        return DockerWrites(self._view, self._command, self._objects, self._tags)

    @handles(READ_DOCKER)
    async def read(self, request: DockerRequest, caller: Caller) -> DockerResponse:
        await import_in_thread("stackd.docker_api.get_routes", "stackd.docker_api.service_cache", off_loop=self._off_loop)
        from stackd.docker_api.get_routes import read
        from stackd.docker_api.service_cache import ServiceListCache

        if self._service_cache is None:
            self._service_cache = ServiceListCache()
        try:
            if request.path[:1] == ("distribution",):
                return _json_response(200, await self._image("/".join(request.path[1:-1]), caller))
            view, cache = self._view(), self._service_cache
            if caller.limit is not None:
                view, cache = self._limited_states.view(self._writer.store, caller.limit), ServiceListCache()
            return _json_response(200, read(view, self._parse_request(request, caller), cache))
        except HttpError as error:
            return DockerResponse(status=error.status, body=error_body(error))

    async def _image(self, name: str, caller: Caller) -> Body:
        """Serve the image digest lookup that the Docker CLI makes before it creates a service. Raises HttpError.

        Only users with at least the deployer role get a result, because the lookup uses the cluster's registry credentials.
        """
        try:
            shorthand.image(name)
        except StackdError as error:
            raise HttpError(400, f"invalid reference format: {error.message}") from error
        digest = await self._tags.digest(name) if caller.role.allows(UserRole.DEPLOYER) else ""
        if not digest:
            raise HttpError(404, f"cannot resolve image {name} in its registry")
        descriptor = {"mediaType": "application/vnd.oci.image.index.v1+json", "digest": digest, "size": 0}
        return {"Descriptor": descriptor, "Platforms": []}

    @handles(WRITE_DOCKER)
    async def write(self, request: DockerRequest, caller: Caller) -> DockerResponse:
        await import_in_thread("stackd.manager.control.docker_api_writes", off_loop=self._off_loop)
        try:
            return await self._writes.handle(request, caller)
        except HttpError as error:
            return DockerResponse(status=error.status, body=error_body(error if request.node else without_rpc_prefix(error)))

    @handles(RECORD_ENGINE_REQUEST)
    async def record_engine_request(self, request: EngineRequestRecord, caller: Caller) -> Empty:
        node = node_name(self._view(), NodeId(request.node))
        message = f"Docker Engine request: {request.request[:AUDITED_REQUEST_LENGTH]}"
        await self._command(RecordAction(kind="node.engine_request", subject=node, message=message, principal=caller.principal))
        return Empty()

    @handles(FOLLOW_DOCKER)
    async def follow(self, request: DockerRequest, caller: Caller) -> AsyncIterator[DockerResponse]:
        """Stream Docker events. Raises HttpError for invalid filters, which the caller has already validated."""
        parsed, applied, events = self._parse_request(request, caller), self._writer.applied, self._events
        query = EventQuery(parsed)
        number = 0 if query.replays else events.number
        try:
            async with asyncio.timeout(request.seconds) as limit:
                while True:
                    index, found = applied.index, events.after(number)
                    number = events.number
                    for event in found:
                        if query.selects(event):
                            yield _json_response(200, event)
                    if request.seconds == 0:
                        return
                    await applied.wait_past(index)
        except TimeoutError:
            if not limit.expired():
                raise

    def _parse_request(self, request: DockerRequest, caller: Caller) -> DockerApiRequest:
        return DockerApiRequest(
            path=request.path,
            query=request.query,
            node=NodeId(request.node),
            leader=self._node_id,
            sees_values=caller.sees_values,
            contain=self._contain,
        )

    def _contain(self, row: Row, encode: Callable[[], bytes], instead: Callable[[str], bytes]) -> bytes:
        name = getattr(row, "name", row.key)
        work = Work(AREA, f"list {type(row).__name__.lower()} {name} in the Docker API", name, (type(row), row.key))
        return self._writer.faults.attempt(work, encode, lambda error: instead(f"internal error: {error}"))


def _json_response(status: int, value: object) -> DockerResponse:
    return DockerResponse(status=status, body=msgspec.json.encode(value) + b"\n")

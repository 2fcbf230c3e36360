"""RPC methods that carry Docker API requests from the receiving manager to the leader.

Reads and writes are separate methods because authorization is per method. `stackd.docker_api` interprets the requests.
"""

from __future__ import annotations

import msgspec

from stackd.api.control.scopes import DOCKER_READ, DOCKER_WRITE
from stackd.api.rpc.method import Empty, Message, Streaming, Unary, methods_in
from stackd.engine.state.values import UserRole


class DockerRequest(Message, frozen=True, kw_only=True):
    """A Docker API request. `path` is the URL path without the version, in segments: ("services", "web"). `node` is the node
    that received it. `override` allows changing objects that were deployed from git, until the next sync. The repr omits the
    body, which may be a secret.
    """

    method: str
    path: tuple[str, ...]
    query: dict[str, str] = msgspec.field(default_factory=dict)
    node: str = ""
    body: bytes = b""
    override: bool = False
    has_login: bool = False
    """True if the client sent registry credentials."""
    as_written: bool = False
    """If True, image tags are not resolved to digests."""
    seconds: float | None = None
    """Duration for which to follow events, or None to follow until the client disconnects."""
    resolves_again: bool = False
    """If True, the image tag of an updated service is resolved even if it is unchanged."""
    disposable_add: tuple[str, ...] = ()
    disposable_remove: tuple[str, ...] = ()
    """Changes to an updated service's `x-stackd.volumes.disposable`, which Docker's format can't express."""

    def __repr__(self) -> str:
        return f"DockerRequest(method={self.method!r}, path={self.path!r})"


class DockerResponse(Message, frozen=True, kw_only=True):
    """A Docker API response. `body` is JSON, or b"" if there is none."""

    status: int
    body: bytes = b""


class EngineRequestRecord(Message, frozen=True, kw_only=True):
    """Request to write an audit log entry for an API call that `node` proxies to its local Docker Engine. `request` is the
    call's HTTP method and path.
    """

    node: str
    request: str


RECORD_ENGINE_REQUEST = Unary("Control.RecordEngineRequest", EngineRequestRecord, Empty)
READ_DOCKER = Unary("Control.ReadDocker", DockerRequest, DockerResponse, needs=UserRole.VIEWER, scope=DOCKER_READ)
WRITE_DOCKER = Unary("Control.WriteDocker", DockerRequest, DockerResponse, needs=UserRole.DEPLOYER, scope=DOCKER_WRITE)
FOLLOW_DOCKER = Streaming("Control.FollowDocker", DockerRequest, DockerResponse, needs=UserRole.VIEWER, local=True)
"""Streams the cluster's events, one per response. Any manager can serve it."""

DOCKER_METHODS = methods_in(globals())

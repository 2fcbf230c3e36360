"""What Docker's clients ask of the cluster, as calls: the manager that they reach carries them to the one that leads.

Looking and changing are two, since a call says who may make it. What is asked, and what it means, is in `stackd.dockerapi`.
"""

from __future__ import annotations

import msgspec

from stackd.api.rpc.method import Message, Streaming, Unary, methods_in
from stackd.engine.state.values import UserRole


class DockerRequest(Message, frozen=True, kw_only=True):
    """`path` is that of the request without its version, in parts: ("services", "web"). `node` is the one that was asked.
    `override`: change also what a source owns, until the next sync. Its repr doesn't show the body, which may be a secret."""

    method: str
    path: tuple[str, ...]
    query: dict[str, str] = msgspec.field(default_factory=dict)
    node: str = ""
    body: bytes = b""
    override: bool = False
    has_login: bool = False
    """Whether the client sends credentials for a registry."""
    as_written: bool = False
    """No registry is asked what the tag of an image stands for."""
    seconds: float | None = None
    """How long events are followed; None: for as long as the client listens."""

    def __repr__(self) -> str:
        return f"DockerRequest(method={self.method!r}, path={self.path!r})"


class DockerAnswer(Message, frozen=True, kw_only=True):
    """`body` is JSON, b"" for none."""

    status: int
    body: bytes = b""


READ_DOCKER = Unary("Control.ReadDocker", DockerRequest, DockerAnswer, needs=UserRole.VIEWER)
WRITE_DOCKER = Unary("Control.WriteDocker", DockerRequest, DockerAnswer, needs=UserRole.DEPLOYER)
FOLLOW_DOCKER = Streaming("Control.FollowDocker", DockerRequest, DockerAnswer, needs=UserRole.VIEWER, local=True)
"""The events of the cluster, each as an answer. Every manager has them."""

DOCKER_METHODS = methods_in(globals())

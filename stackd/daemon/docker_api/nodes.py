"""Translation of Docker's node updates into the RPC requests that `stackd node` uses."""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Callable
from typing import Any

import msgspec

from stackd.api.cluster import REMOVE_NODE, RemoveNodeRequest, UpdateNodeRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import RpcRouter
from stackd.base.errors import Refused
from stackd.daemon.docker_api.leader_retry import ELECTION_SECONDS, call_leader
from stackd.docker_api.errors import OUT_OF_SEQUENCE
from stackd.docker_api.request import DockerApiRequest
from stackd.engine.state.values import Availability, Role
from stackd.http.messages import HttpError

_DEMOTION_POLL_SECONDS = 0.2


class NodeSpec(msgspec.Struct, frozen=True, rename="pascal"):
    """The body of Docker's node update request: the complete desired spec."""

    labels: dict[str, str] | None = None
    role: str = ""
    availability: str = ""


def node_change(current: Any, version: str, body: bytes) -> UpdateNodeRequest:
    """Return the request that updates a node from `current` (its inspect JSON) to the spec in `body`. Raises HttpError."""
    try:
        desired = msgspec.json.decode(body, type=NodeSpec)
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise HttpError(400, f"invalid node spec: {error}") from error
    if DockerApiRequest(path=(), query={"version": version}).version("node") != current["Version"]["Index"]:
        raise HttpError(500, OUT_OF_SEQUENCE)
    old_labels, labels = current["Spec"]["Labels"], desired.labels or {}
    return UpdateNodeRequest(
        name=current["ID"],
        availability=_changed(Availability, current["Spec"]["Availability"], desired.availability),
        role=_changed(Role, current["Spec"]["Role"], desired.role),
        labels={key: value for key, value in labels.items() if old_labels.get(key) != value},
        labels_removed=tuple(key for key in old_labels if key not in labels),
    )


async def remove_node(calls: Callable[[], RpcRouter], current: Any, caller: Caller, *, force: bool) -> None:
    """Remove the node with the inspect JSON `current`. If it has just been demoted, first wait until it has left the managers.
    Raises StackdError.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + (ELECTION_SECONDS if current["Spec"]["Role"] == Role.WORKER else 0)
    while True:
        try:
            await call_leader(calls, REMOVE_NODE, RemoveNodeRequest(name=current["ID"], force=force), caller)
            return
        except Refused as error:
            if error.code != "node.remove.manager" or loop.time() >= deadline:
                raise
        await asyncio.sleep(_DEMOTION_POLL_SECONDS)


def _changed[W: enum.StrEnum](kind: type[W], current: str, desired: str) -> W | None:
    """Parse the requested enum value, or return None if it equals the current one."""
    if desired == current:
        return None
    try:
        return kind(desired)
    except ValueError:
        raise HttpError(400, f'invalid {kind.__name__}: "{desired}": must be one of {", ".join(kind)}') from None

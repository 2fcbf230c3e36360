"""Translation of Docker's node updates into the RPC requests that `stackd node` uses."""

from __future__ import annotations

import enum
from typing import Any, TypeVar

import msgspec

from stackd.api.cluster import UpdateNodeRequest
from stackd.docker_api.errors import OUT_OF_SEQUENCE
from stackd.engine.state.values import Availability, Role
from stackd.http.messages import HttpError

W = TypeVar("W", bound=enum.StrEnum)


class NodeSpec(msgspec.Struct, frozen=True, rename="pascal"):
    """The body of Docker's node update request: the complete desired spec."""

    labels: dict[str, str] | None = None
    role: str = ""
    availability: str = ""


def node_change(present: Any, version: str, body: bytes) -> UpdateNodeRequest:
    """Return the request that updates a node from `present` (its inspect JSON) to the spec in `body`. Raises HttpError."""
    try:
        wanted = msgspec.json.decode(body, type=NodeSpec)
    except msgspec.MsgspecError as error:
        raise HttpError(400, f"invalid node spec: {error}") from error
    if version != str(present["Version"]["Index"]):
        raise HttpError(500, OUT_OF_SEQUENCE)
    had, labels = present["Spec"]["Labels"], wanted.labels or {}
    return UpdateNodeRequest(
        name=present["ID"],
        availability=_changed(Availability, present["Spec"]["Availability"], wanted.availability),
        role=_changed(Role, present["Spec"]["Role"], wanted.role),
        labels={key: value for key, value in labels.items() if had.get(key) != value},
        labels_removed=tuple(key for key in had if key not in labels),
    )


def _changed(kind: type[W], present: str, wanted: str) -> W | None:
    """Parse the requested enum value, or return None if it equals the current one."""
    if wanted == present:
        return None
    try:
        return kind(wanted)
    except ValueError:
        raise HttpError(400, f'invalid {kind.__name__} "{wanted}": must be one of {", ".join(kind)}') from None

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


def node_change(current: Any, version: str, body: bytes) -> UpdateNodeRequest:
    """Return the request that updates a node from `current` (its inspect JSON) to the spec in `body`. Raises HttpError."""
    try:
        desired = msgspec.json.decode(body, type=NodeSpec)
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise HttpError(400, f"invalid node spec: {error}") from error
    if version != str(current["Version"]["Index"]):
        raise HttpError(500, OUT_OF_SEQUENCE)
    old_labels, labels = current["Spec"]["Labels"], desired.labels or {}
    return UpdateNodeRequest(
        name=current["ID"],
        availability=_changed(Availability, current["Spec"]["Availability"], desired.availability),
        role=_changed(Role, current["Spec"]["Role"], desired.role),
        labels={key: value for key, value in labels.items() if old_labels.get(key) != value},
        labels_removed=tuple(key for key in old_labels if key not in labels),
    )


def _changed(kind: type[W], current: str, desired: str) -> W | None:
    """Parse the requested enum value, or return None if it equals the current one."""
    if desired == current:
        return None
    try:
        return kind(desired)
    except ValueError:
        raise HttpError(400, f'invalid {kind.__name__} "{desired}": must be one of {", ".join(kind)}') from None

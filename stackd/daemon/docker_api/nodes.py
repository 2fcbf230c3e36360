"""What Docker's clients change of nodes: the calls that `stackd node` makes."""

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
    """What a client sends: all that a node shall be."""

    labels: dict[str, str] | None = None
    role: str = ""
    availability: str = ""


def node_change(present: Any, version: str, body: bytes) -> UpdateNodeRequest:
    """What makes the node that was `present`, as it is shown, the one of `body`. Raises HttpError."""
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
    """The new word, None for the one that there is."""
    if wanted == present:
        return None
    try:
        return kind(wanted)
    except ValueError:
        raise HttpError(400, f'invalid {kind.__name__} "{wanted}": it is one of {", ".join(kind)}') from None

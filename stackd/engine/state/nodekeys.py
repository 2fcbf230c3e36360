"""How nodes change their keys for encrypted networks. Pure.

A node has one key at a time, and others have to know it. So a new one is told first (`NEXT`), and each node says which of these
it is ready for (`READY`); once all are, the state says that the new one counts (`NodeStatus.next_key`). The node and all others
hear that together. What nodes say are words among their features.
"""

from __future__ import annotations

from collections.abc import Iterable

from stackd.engine.state.status import NodeStatus

KEY = "wireguard-key:"
"""With what follows others encrypt what they send to the node."""

NEXT = "wireguard-next:"
"""What follows is about to take its place."""

READY = "wireguard-ready:"
"""What follows are the beginnings of the next keys of all nodes that this one is ready for."""

ROUND = "wireguard-round:"
"""The node's key is as new as the cluster has asked for in this round."""

_BEGINNING = 8
"""Characters of a key that tell it from all others."""


def said_after(status: NodeStatus | None, prefix: str) -> str:
    """What a node says behind this word, "" for nothing."""
    words = status.description.features if status is not None else ()
    return next((word.removeprefix(prefix) for word in words if word.startswith(prefix)), "")


def key_of(status: NodeStatus | None) -> str:
    """With which others encrypt what they send to a node; "" if it can't do that."""
    coming = said_after(status, NEXT)
    return coming if coming and status is not None and coming == status.next_key else said_after(status, KEY)


def next_key_of(status: NodeStatus | None) -> str:
    """The key that a node is about to use, "" for none."""
    coming = said_after(status, NEXT)
    return "" if status is None or coming == status.next_key else coming


def ready_for(keys: Iterable[str]) -> str:
    """The word for having taken up these next keys; "" for none."""
    beginnings = sorted(key[:_BEGINNING] for key in keys if key)
    return f"{READY}{','.join(beginnings)}" if beginnings else ""


def is_ready_for(status: NodeStatus, key: str) -> bool:
    return key[:_BEGINNING] in said_after(status, READY).split(",")


def round_of(status: NodeStatus) -> int:
    """How new its key is."""
    text = said_after(status, ROUND)
    return int(text) if text.isdecimal() else 0

"""Cluster-wide names of a stack's objects: an explicit `name`, or else STACK_KEY."""

from __future__ import annotations

from typing import Protocol

PREDEFINED_NETWORKS = frozenset({"host", "none", "bridge", "default"})
"""Docker's predefined networks. They are not cluster objects and do not support aliases."""


class Named(Protocol):
    """A top-level network, volume, config or secret, which may have an explicit `name`."""

    @property
    def name(self) -> str: ...


def scoped(stack: str, key: str) -> str:
    """Return `key` prefixed with the stack name."""
    return f"{stack}_{key}"


def name_of(stack: str, key: str, item: Named | None) -> str:
    """Return the cluster-wide name of a stack's network, volume, config or secret: its explicit `name`, or else STACK_KEY.
    `item` is its definition, or None if the stack file has none.
    """
    return item.name if item is not None and item.name else scoped(stack, key)

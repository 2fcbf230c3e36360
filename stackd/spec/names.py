"""Cluster-wide names of a stack's objects: an explicit `name`, or else STACK_KEY."""

from __future__ import annotations

import hashlib
from typing import Protocol

PREDEFINED_NETWORKS = frozenset({"host", "none", "bridge", "default"})
"""Docker's predefined networks. They are not cluster objects and do not support aliases."""

MAX_NETWORK_NAME = 63
MAX_FILE_OBJECT_NAME = 64
"""Maximum length of the name of a config or secret in the cluster. Both limits are Swarm's."""

_HASH_LENGTH = 8
_MAX_WHOLE_STACK = 52
"""Length of the longest stack name that a shortened name begins with in full."""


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


def network_name(stack: str, key: str, item: Named | None = None) -> str:
    """Return the cluster-wide name of a stack's network: its explicit `name`, or else one that the cluster accepts."""
    return _fitting_name(stack, key, item, MAX_NETWORK_NAME)


def file_object_name(stack: str, key: str, item: Named | None = None) -> str:
    """Return the cluster-wide name of a stack's config or secret: its explicit `name`, or else one that the cluster accepts."""
    return _fitting_name(stack, key, item, MAX_FILE_OBJECT_NAME)


def is_named_after(stack: str, name: str) -> bool:
    """Return True if the name of a network, config or secret has the prefix of this stack, in full or shortened."""
    return name.startswith((scoped(stack, ""), scoped(_short_stack(stack), "")))


def with_suffix(name: str, suffix: str, limit: int) -> str:
    """Append an environment's suffix to a fixed name, which is cut if both don't fit into `limit` characters."""
    if len(name) + len(suffix) > limit:
        name = _ending_in_hash(name, limit - len(suffix))
    return name + suffix


def _fitting_name(stack: str, key: str, item: Named | None, limit: int) -> str:
    if item is not None and item.name:
        return item.name
    name = scoped(stack, key)
    if len(name) <= limit and name[-1].isalnum():
        return name
    return _ending_in_hash(scoped(_short_stack(stack), key), limit)


def _short_stack(stack: str) -> str:
    if len(stack) <= _MAX_WHOLE_STACK:
        return stack
    return _ending_in_hash(stack, _MAX_WHOLE_STACK)


def _ending_in_hash(name: str, limit: int) -> str:
    """Cut a name to `limit` characters, of which the last tell it from other names with the same beginning."""
    digest = hashlib.sha256(name.encode(errors="surrogatepass")).hexdigest()[:_HASH_LENGTH]
    return f"{name[: limit - _HASH_LENGTH - 1]}-{digest}"

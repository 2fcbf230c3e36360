"""The protocol for rotating the nodes' WireGuard keys on encrypted networks.

A node has one key at a time, which its peers must know. It first announces the new key (`NEXT`), and each peer reports the
announced keys that it is ready for (`READY`). Once all are ready, the state activates the key (`NodeStatus.next_key`), and the
node and its peers switch together. Nodes report these values as prefixed feature flags.
"""

from __future__ import annotations

from collections.abc import Iterable

from stackd.engine.state.status import NodeStatus

KEY = "wireguard-key:"
"""Prefix of the string in a node's advertised feature list that carries its current WireGuard public key."""

NEXT = "wireguard-next:"
"""Prefix of the string in a node's advertised feature list that announces its next WireGuard public key during a key
rotation.
"""

READY = "wireguard-ready:"
"""Prefix of the string in a node's advertised feature list that names, abbreviated, the peers' next WireGuard keys that the
node is ready to switch to.
"""

ROUND = "wireguard-round:"
"""Prefix of the string in a node's advertised feature list that gives the number of the cluster-wide key rotation that its
current WireGuard key belongs to.
"""

_KEY_PREFIX_LENGTH = 8
"""Number of leading characters that identify a WireGuard key."""


def feature_value(status: NodeStatus | None, prefix: str) -> str:
    """Return the rest of the string with the given prefix in a node's advertised feature list, such as the key after
    `wireguard-key:`, or "".
    """
    words = status.description.features if status is not None else ()
    return next((word.removeprefix(prefix) for word in words if word.startswith(prefix)), "")


def active_key(status: NodeStatus | None) -> str:
    """Return the node's active WireGuard public key, or "" if it does not support encryption."""
    announced = feature_value(status, NEXT)
    return announced if announced and status is not None and announced == status.next_key else feature_value(status, KEY)


def pending_key(status: NodeStatus | None) -> str:
    """Return the WireGuard key that a node has announced but not yet activated, or ""."""
    announced = feature_value(status, NEXT)
    return "" if status is None or announced == status.next_key else announced


def ready_feature(keys: Iterable[str]) -> str:
    """Return the feature string by which a node advertises that it is ready for its peers to switch to the given WireGuard
    keys, or "" if there are none.
    """
    prefixes = sorted(key[:_KEY_PREFIX_LENGTH] for key in keys if key)
    return f"{READY}{','.join(prefixes)}" if prefixes else ""


def is_ready_for(status: NodeStatus, key: str) -> bool:
    return key[:_KEY_PREFIX_LENGTH] in feature_value(status, READY).split(",")


def key_round_of(status: NodeStatus) -> int:
    """Return the number of the cluster-wide key rotation that the node's current WireGuard key belongs to, or 0 if it reports
    none.
    """
    text = feature_value(status, ROUND)
    return int(text) if text.isdecimal() else 0

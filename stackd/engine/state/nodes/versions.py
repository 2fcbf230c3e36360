"""Recognizes the nodes whose stackd is older than the previous release (`base.versions`)."""

from __future__ import annotations

from stackd.base.versions import is_supported
from stackd.engine.state.status import NodeStatus


def is_outdated(status: NodeStatus) -> bool:
    """Return True if a node's agent has registered with a version that is too old to be told anything."""
    return bool(status.version) and not is_supported(status.version)

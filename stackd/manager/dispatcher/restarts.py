"""Recognizes the planned restart of a node's daemon, during which the node keeps its tasks. No I/O."""

from __future__ import annotations

from stackd import __version__
from stackd.base.levels import field_level
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View

RESTART_SECONDS = 70.0
"""Time that such a node may be silent: a minute for the restart, and some more to find the leader."""


def may_be_restarting(view: View, status: NodeStatus) -> bool:
    """Return True if a silent node's daemon has announced its stop, or if an upgrade is under way, in which the node or the
    managers may be too old for that announcement.
    """
    if status.state is NodeState.DOWN:
        return False
    if status.is_daemon_stopping:
        return True
    if status.version and status.version != __version__:
        return True
    return view.cluster is not None and not view.supports(field_level(NodeStatus, "is_daemon_stopping"))

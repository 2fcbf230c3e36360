"""Notices changes of the blocked paths between nodes, after which those nodes need other backends. No I/O."""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.engine.state.networks.blocked_paths import nodes_with_blocked_senders
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.store import Changes
from stackd.engine.state.view import View


class BlockedSenders:
    """The last known `NodeStatus.blocked` of each node that has any. It is true while a path is blocked."""

    def __init__(self, view: View) -> None:
        self._known = {status.id: status.blocked for status in nodes_with_blocked_senders(view)}

    def __bool__(self) -> bool:
        return bool(self._known)

    def notice(self, changes: Changes) -> set[NodeId]:
        """Return the nodes whose blocked senders an applied Raft log entry has changed."""
        changed = set()
        for row in changes.puts:
            if isinstance(row, NodeStatus) and self._known.get(row.id, ()) != row.blocked:
                changed.add(row.id)
                self._known[row.id] = row.blocked
                if not row.blocked:
                    del self._known[row.id]
        for table, key in changes.deletes:
            if table == "node_statuses":
                self._known.pop(NodeId(key), None)
        return changed

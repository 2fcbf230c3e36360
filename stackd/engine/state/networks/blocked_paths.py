"""The paths between nodes on which probes don't arrive: what the nodes report now, and what the cluster has stored of it.

Decisions read only the stored form. It outlasts a change of leader and the restart of a daemon, during which there is no report
(design/networks).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

import msgspec

from stackd.base.ids import NodeId
from stackd.engine.state.nodes.addresses import host_of
from stackd.engine.state.status import BlockedSender, NodeStatus
from stackd.engine.state.values import ENCRYPTED_PATH, MESH_PATH, OVERLAY_PATH, NodeState
from stackd.engine.state.view import View

MESH_PATHS = (OVERLAY_PATH, MESH_PATH)
"""The paths that published ports need. They use the port of overlay networks, which is probed before any is published."""


class BlockedPath(msgspec.Struct, frozen=True):
    """A kind of traffic between nodes, such as VXLAN, for which the probes of `senders` don't arrive at `receiver`."""

    path: str
    receiver: NodeStatus
    senders: tuple[NodeStatus, ...]


def blocked_paths(view: View) -> Iterator[BlockedPath]:
    """Yield each kind of traffic for which a node reports that it doesn't receive the probes of other nodes.

    A sender counts only if it is ready and reports that it sends those probes. Otherwise its silence says nothing about the
    network.
    """
    receivers = sorted(view.keys(NodeStatus, "silent-peers"))
    if not receivers:
        return
    ready = {status.id: status for status in view.nodes_in(NodeState.READY)}
    sending = {(report.path, host_of(status)): status for status in ready.values() for report in status.description.paths}
    for receiver in filter(None, map(ready.get, map(NodeId, receivers))):
        for report in receiver.description.paths:
            if senders := tuple(filter(None, (sending.get((report.path, host)) for host in report.silent if host))):
                yield BlockedPath(report.path, receiver, senders)


def network_path(*, is_encrypted: bool) -> str:
    """Return the path that an overlay network takes between nodes."""
    return ENCRYPTED_PATH if is_encrypted else OVERLAY_PATH


def nodes_with_blocked_senders(view: View) -> list[NodeStatus]:
    """Return the nodes for which a blocked path is stored. In a working cluster there is none."""
    return list(filter(None, map(view.node_statuses.get, sorted(view.keys(NodeStatus, "blocked-senders")))))


def is_blocked(view: View, first: NodeId, second: NodeId, paths: Collection[str]) -> bool:
    """Return True if any of `paths` is blocked between two nodes. One direction is enough, as a connection needs both."""
    return next(_blocks_between(view, first, second, paths), None) is not None


def stays_blocked(view: View, first: NodeId, second: NodeId, paths: Collection[str]) -> bool:
    """Return True if any of `paths` is blocked between two nodes, and nothing suggests that it has just opened."""
    return any(not block.is_in_doubt for block in _blocks_between(view, first, second, paths))


def _blocks_between(view: View, first: NodeId, second: NodeId, paths: Collection[str]) -> Iterator[BlockedSender]:
    for receiver, sender in ((first, second), (second, first)):
        if (status := view.node_statuses.get(receiver)) is not None:
            yield from (block for block in status.blocked if block.node_id == sender and block.path in paths)

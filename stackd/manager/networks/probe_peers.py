"""Connectivity probes between nodes: which nodes probe each other, and where probes fail to arrive. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from stackd.base.ids import NodeId
from stackd.engine.state.node_addresses import host_of
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.store import Changes
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.net.probes.paths import PATH_NAMES, PROBES_FEATURE, ProbePeers, choose_peers


class ProbeRing:
    """Index of the addresses of the nodes that send each other connectivity probes."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._hosts = {status.id: host for status in view.node_statuses.values() if (host := _probing_host(status))}
        self._sorted = sorted(set(self._hosts.values()))

    def notice(self, changes: Changes) -> bool:
        """Update the index of the nodes that send connectivity probes from an applied Raft log entry. Return True if any node's
        peers may have changed.
        """
        nodes = [row.id for row in changes.puts if isinstance(row, NodeStatus)]
        nodes += [NodeId(key) for table, key in changes.deletes if table == "node_statuses"]
        hosts = {node: _probing_host(self._view.node_statuses.get(node)) for node in nodes}
        if all(self._hosts.get(node, "") == host for node, host in hosts.items()):
            return False
        self._hosts = {node: host for node, host in (self._hosts | hosts).items() if host}
        self._sorted = sorted(set(self._hosts.values()))
        return True

    def peers_of(self, node: NodeId) -> ProbePeers:
        """Return the nodes with which a node exchanges connectivity probes."""
        return choose_peers(self._hosts.get(node, ""), self._sorted)


@dataclass(frozen=True, slots=True)
class BlockedPath:
    """A kind of traffic between nodes, such as VXLAN, for which the connectivity probes of `senders` don't arrive at
    `receiver`.
    """

    path: str
    receiver: NodeStatus
    senders: tuple[NodeStatus, ...]


def blocked_paths(view: View) -> Iterator[BlockedPath]:
    """Yield each kind of traffic for which a node doesn't receive the connectivity probes of other nodes.

    A sender counts only if it is ready and reports that it sends those probes. Otherwise its silence says nothing about the
    network.
    """
    ready = [status for status in view.node_statuses.values() if status.state is NodeState.READY]
    reports = [(one, report) for one in ready for report in one.description.paths if report.path in PATH_NAMES]
    if not any(report.silent for _, report in reports):
        return
    sending = {(report.path, host_of(status)): status for status, report in reports}
    for receiver, report in reports:
        if senders := tuple(filter(None, (sending.get((report.path, host)) for host in report.silent if host))):
            yield BlockedPath(report.path, receiver, senders)


def _probing_host(status: NodeStatus | None) -> str:
    return host_of(status) if status is not None and PROBES_FEATURE in status.description.features else ""

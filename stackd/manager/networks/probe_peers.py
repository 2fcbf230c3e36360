"""Connectivity probes between nodes: which nodes probe each other. No I/O."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.engine.state.nodes.addresses import host_of
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.store import Changes
from stackd.engine.state.view import View
from stackd.net.probes.paths import PROBES_FEATURE, ProbePeers, choose_peers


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
        peers = choose_peers(self._hosts.get(node, ""), self._sorted)
        cluster = self._view.cluster
        return replace(peers, path_mtu=cluster.path_mtu) if cluster is not None else peers


def _probing_host(status: NodeStatus | None) -> str:
    return host_of(status) if status is not None and PROBES_FEATURE in status.description.features else ""

"""The addresses that the nodes' HTTP ingress proxies have on overlay networks. Each proxy is announced to other nodes like a
task, so that replies from backends route back to it.
"""

from __future__ import annotations

from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.engine.state.status import NetworkStatus, ProxyEndpoint
from stackd.engine.state.store import Changes
from stackd.engine.state.values import Attachment
from stackd.engine.state.view import View
from stackd.net.desired_state import NetworkMember, NetworkService

PROXY_SERVICE_ID = ServiceId("entry")
"""ID of the made-up service under which the nodes' ingress proxies appear on overlay networks."""

PROXY_SERVICE = NetworkService(id=PROXY_SERVICE_ID, name="entry.stackd", stack="")


def proxy_task_id(node_id: NodeId) -> TaskId:
    """Return the made-up task ID under which a node's ingress proxy appears on overlay networks."""
    return TaskId(f"entry-{node_id}")


class ProxyEndpoints:
    """Index of the ingress proxies' addresses on each overlay network."""

    def __init__(self, view: View) -> None:
        self._known = {status.id: status.doorways for status in view.network_statuses.values() if status.doorways}

    def on(self, network: NetworkId) -> tuple[ProxyEndpoint, ...]:
        return self._known.get(network, ())

    def of(self, node_id: NodeId) -> tuple[Attachment, ...]:
        """Return the network attachments of a node's ingress proxy, sorted by network."""
        found = (one.attachment for _, endpoints in sorted(self._known.items()) for one in endpoints if one.node_id == node_id)
        return tuple(found)

    def notice(self, changes: Changes) -> set[tuple[NetworkId, NodeId]]:
        """Update the index of ingress proxy addresses from an applied Raft log entry, and return the (network, node) pairs that
        changed.
        """
        current = {row.id: row.doorways for row in changes.puts if isinstance(row, NetworkStatus)}
        current |= {NetworkId(key): () for table, key in changes.deletes if table == "network_statuses"}
        changed: set[tuple[NetworkId, NodeId]] = set()
        for network, endpoints in current.items():
            before = self._known.get(network, ())
            if endpoints != before:
                changed |= {(network, one.node_id) for one in set(before) ^ set(endpoints)}
                self._known[network] = endpoints
                if not endpoints:
                    del self._known[network]
        return changed


def proxy_memberships(attachments: tuple[Attachment, ...], node_id: NodeId) -> dict[tuple[NetworkId, ServiceId], NetworkMember]:
    """Return the network memberships of a node's ingress proxy."""
    return {
        (one.network, PROXY_SERVICE_ID): NetworkMember(
            task_id=proxy_task_id(node_id),
            node_id=node_id,
            slot=0,
            v4=one.v4.partition("/")[0],
            v6=one.v6.partition("/")[0],
            balanced=False,
        )
        for one in attachments
    }

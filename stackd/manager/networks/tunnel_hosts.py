"""The addresses that nodes need of each other while the cluster encrypts all traffic. No I/O."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.api.agent.messages import NodeConfig
from stackd.base.ids import NodeId
from stackd.engine.state.networks.encryption import current_stage, is_undecided
from stackd.engine.state.nodes.addresses import data_path_address_of, data_path_name_of, is_public
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.view import View
from stackd.net.desired_state import TunnelHost
from stackd.net.overlay.wireguard_config import tunnel_address


def tunnel_host_of(status: NodeStatus | None) -> TunnelHost | None:
    """Return a node's addresses inside and outside the tunnel, or None if it has no place there.

    A VXLAN device serves one IP version, and must accept both paths during a switch. So a host with an IPv6 address uses the
    one that encrypted networks derive from it.
    """
    if status is None or not status.tunnel_address:
        return None
    host = data_path_name_of(status)
    endpoint = data_path_address_of(status)
    if not host or not endpoint:
        return None
    address = tunnel_address(host) if ":" in host else status.tunnel_address
    return TunnelHost(host=host, address=address, endpoint=endpoint)


class TunnelHosts:
    """Index of the nodes' addresses inside and outside the tunnel."""

    def __init__(self) -> None:
        self.by_node: dict[NodeId, TunnelHost] = {}
        self.by_host: dict[str, TunnelHost] = {}

    def update(self, node_id: NodeId, status: NodeStatus | None) -> bool:
        """Update a node's addresses from its status, or None if it was removed. Return True if they have changed."""
        current = tunnel_host_of(status)
        if current == self.by_node.get(node_id):
            return False
        if current is None:
            del self.by_node[node_id]
        else:
            self.by_node[node_id] = current
        self.by_host = {entry.host: entry for entry in self.by_node.values()}
        return True


def with_encryption(view: View, config: NodeConfig, tunnel: TunnelHosts) -> NodeConfig:
    """Add to a node's configuration how its probes travel, and whether it should warn of clear text."""
    peers = config.probe_peers
    if not peers.hosts:
        return config
    hosts = (peers.here, *peers.hosts)
    known = tuple(tunnel.by_host[host] for host in hosts if host in tunnel.by_host)
    return replace(
        config,
        probe_peers=replace(peers, tunnel_stage=current_stage(view), tunnel=known),
        warns_of_clear_text=is_undecided(view) and any(map(is_public, hosts)),
    )

"""The host for the URL of a published port: an address at which that port answers. Pure."""

from __future__ import annotations

from ipaddress import ip_address

from stackd.api.transport.addresses import ip_version
from stackd.engine.state.nodes.addresses import address_of, reported_addresses
from stackd.engine.state.nodes.features import CLUSTER_NETWORKS_FEATURE
from stackd.engine.state.status import NodeStatus
from stackd.spec.stack import Port

_WILDCARD_VERSIONS = {"0.0.0.0": 4, "::": 6}
_LOOPBACK = {4: "127.0.0.1", 6: "::1"}


def port_authority(node: NodeStatus | None, port: Port) -> str:
    """Return HOST:PORT for the URL of a port that is published on a node."""
    host = _host(node, port.host_ip)
    if ":" in host:
        return f"[{host}]:{port.published}"
    return f"{host}:{port.published}"


def _host(node: NodeStatus | None, host_ip: str) -> str:
    """Return the node's address, unless the port lacks that IP version. Then return another of the node's addresses, a public
    one first and the loopback address last.
    """
    if host_ip and host_ip not in _WILDCARD_VERSIONS:
        return host_ip
    if node is None or not node.address:
        return "localhost"
    version = _only_version(node, host_ip)
    if not version or ip_version(address_of(node)) in (0, version):
        return node.address
    own = reported_addresses(node.description.features) or ()
    candidates = [address for address in own if ip_version(address) == version]
    return min(candidates, key=lambda address: (not ip_address(address).is_global, address), default=_LOOPBACK[version])


def _only_version(node: NodeStatus, host_ip: str) -> int:
    """Return the only IP version over which a port on the wildcard `host_ip` answers, or 0 for both. The nftables rules of
    process tasks cover IPv4, whereas Docker nodes add a relay for IPv6.
    """
    if host_ip:
        return _WILDCARD_VERSIONS[host_ip]
    description = node.description
    if "process" in description.executors and CLUSTER_NETWORKS_FEATURE in description.features:
        return 4
    return 0

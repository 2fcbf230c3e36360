"""Helpers that `test_address_changes.py` shares with other tests."""

from __future__ import annotations

from tests.support.hosts.cluster import ClusterNode


def move(node: ClusterNode, address: str) -> None:
    """Change the IP address of a stopped node's host."""
    host = node.host_of
    host.run("ip", "address", "flush", "dev", "eth0")
    host.run("ip", "address", "add", f"{address}/24", "dev", "eth0")

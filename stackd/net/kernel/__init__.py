"""Adapters for Linux networking: netlink, VXLAN, conntrack, nftables, iptables and network namespaces.

Frequent netlink messages are encoded here, because pyroute2 takes 6 to 15 times as long.
"""

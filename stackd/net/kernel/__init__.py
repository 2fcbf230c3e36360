"""Adapters for Linux networking: netlink, VXLAN, conntrack, nftables, iptables and network namespaces."""

"""Asks the kernel from which address this host would reach the internet."""

from __future__ import annotations

import socket
from ipaddress import ip_address

_DESTINATIONS = {4: (socket.AF_INET, "192.0.2.1"), 6: (socket.AF_INET6, "2001:db8::1")}
"""Documentation addresses (RFC 5737, RFC 3849), for which only a default route exists. No packet is sent to them."""


def default_source(version: int) -> str:
    """Return the source address of the default route of this IP version, or "" if the host has none."""
    family, destination = _DESTINATIONS[version]
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((destination, 9))
            source = str(probe.getsockname()[0])
    except OSError:
        return ""
    if version == 6 and (ip_address(source).is_link_local or ip_address(source).is_loopback):
        return ""
    return source

"""A snapshot of the host's network interfaces and routes, which distinguishes stackd's own devices from the host's other
networks.
"""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Network

from stackd.net.constants import MESH_DEVICE, WIREGUARD_DEVICE_PREFIX
from stackd.net.kernel.forwarding import OWNER_ALIAS
from stackd.net.kernel.netlink import Link, Netlink, Route

DEFAULT_MTU = 1500

_DOCKER_BRIDGES = ("docker", "br-")


@dataclass(frozen=True, slots=True)
class HostInterfaces:
    """The interfaces and the IPv4 unicast routes of a host. Ports of bridges may be missing, because each task has one."""

    links: tuple[Link, ...]
    routes: tuple[Route, ...]

    @classmethod
    def read(cls) -> HostInterfaces:
        """Read the interfaces and routes of the caller's network namespace. Raises OSError."""
        with Netlink() as netlink:
            routes = tuple(netlink.unicast_routes())
            links = netlink.links_without_master()
            routed = {route.index for route in routes if route.index}
            if not links or not routed <= {link.index for link in links}:  # an old kernel, or a route through a VRF's member
                links = netlink.links()
        return cls(tuple(links), routes)

    def has(self, name: str) -> bool:
        """Return True if the host has an interface with this name."""
        return any(link.name == name for link in self.links)

    @property
    def task_bridges(self) -> tuple[str, ...]:
        """Return the names of the bridges that stackd daemons on this host have made for tasks run without Docker."""
        return tuple(link.name for link in self.links if _is_own(link) and not _is_tunnel(link))

    @property
    def wireguard_devices(self) -> tuple[str, ...]:
        """Return the names of the WireGuard devices that carry stackd's encrypted networks."""
        return tuple(link.name for link in self.links if link.name.startswith(WIREGUARD_DEVICE_PREFIX))

    def has_ipv4_route(self, name: str) -> bool:
        """Return True if an IPv4 route leads through the interface with this name."""
        indexes = {link.index for link in self.links if link.name == name}
        return any(route.index in indexes for route in self.routes)

    @property
    def uplinks(self) -> tuple[Link, ...]:
        """Return the interfaces that lead to other machines: those with a route, except stackd's and Docker's."""
        routed = {route.index for route in self.routes}
        return tuple(
            link
            for link in self.links
            if link.index in routed and link.name != "lo" and not (_is_own(link) or link.name.startswith(_DOCKER_BRIDGES))
        )

    @property
    def site_routes(self) -> tuple[IPv4Network, ...]:
        """Return the destinations of all routes that stackd hasn't made itself."""
        own = {link.index for link in self.links if _is_own(link)}
        return tuple(route.destination for route in self.routes if route.index not in own)

    @property
    def mtu(self) -> int:
        """Return the MTU for traffic to other machines: that of the preferred default route, or else the smallest of the
        uplinks.
        """
        mtus = {link.index: link.mtu for link in self.links}
        defaults = [route for route in self.routes if route.is_default and route.index in mtus]
        if preferred := min(defaults, key=lambda route: route.metric, default=None):
            return min(mtus[preferred.index], preferred.mtu or mtus[preferred.index])
        return min((link.mtu for link in self.uplinks), default=DEFAULT_MTU)


def _is_own(link: Link) -> bool:
    return link.alias.startswith(OWNER_ALIAS) or _is_tunnel(link) or link.name.removeprefix("stackd").isdecimal()


def _is_tunnel(link: Link) -> bool:
    return link.name == MESH_DEVICE or link.name.startswith(WIREGUARD_DEVICE_PREFIX)

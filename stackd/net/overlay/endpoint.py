"""Operations inside a task's network namespace on its overlay interfaces.

An open `OverlayEndpoint` keeps the namespace alive, so it must be closed as soon as the task has stopped.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from ipaddress import ip_interface
from pathlib import Path

from stackd.net.kernel import namespaces
from stackd.net.kernel.link_cache import LinkCache
from stackd.net.kernel.netlink import Netlink
from stackd.net.overlay.plan import ConfigureInterface, InterfaceState, subnet_of

GATEWAY_INTERFACE = "eth0"
"""Name of a task's interface on the node-local bridge, which carries outbound traffic and published ports. The overlay network
code doesn't manage it.
"""


class OverlayEndpoint:
    """An open handle on a task's network namespace at the path `namespace`, for configuring the task's overlay interfaces."""

    def __init__(self, namespace: str) -> None:
        self.descriptor = os.open(namespace, os.O_RDONLY)
        self.path = f"/proc/self/fd/{self.descriptor}"
        """A path of the namespace that is valid until `close`, even if the task exits."""
        self._netlink = Netlink.inside(self.path)
        self._interfaces = LinkCache(self._read_interfaces, self.path)

    def close(self) -> None:
        """Close the handle on the namespace, and leave its interfaces and rules in place."""
        self._netlink.close()
        self._interfaces.close()
        os.close(self.descriptor)

    def interfaces(self) -> dict[str, InterfaceState]:
        """Return the state of the task's overlay network interfaces by name: all of its interfaces except `lo` and `eth0`,
        which carries outbound traffic.
        """
        return self._interfaces.get()

    def _read_interfaces(self) -> dict[str, InterfaceState]:
        links = {link.index: link for link in self._netlink.links() if link.name not in ("lo", GATEWAY_INTERFACE)}
        addresses, subnets = self._netlink.addresses(), self._netlink.subnets()
        return {
            link.name: InterfaceState(
                is_up=link.is_up,
                addresses=frozenset(str(address) for at, address in addresses if at == index),
                subnets=frozenset(str(subnet) for at, subnet in subnets if at == index),
            )
            for index, link in links.items()
        }

    def set_mtu(self, interface: str, mtu: int) -> None:
        """Set the MTU of an interface. Existing connections adapt to it."""
        self._netlink.set_mtu(self._netlink.index(interface), mtu)

    def follow_host_mtu(self, mtu: int, *, may_raise: bool) -> None:
        """Give the task's outbound interface the host's `mtu`. Without `may_raise`, a lower MTU is kept."""
        for link in self._netlink.links():
            if link.name == GATEWAY_INTERFACE and (link.mtu > mtu or (may_raise and link.mtu < mtu)):
                self._netlink.set_mtu(link.index, mtu)

    def remove(self, interface: str) -> None:
        self._netlink.delete(interface)

    def configure(self, missing: ConfigureInterface) -> None:
        """Bring an interface up, and add its missing addresses and routes. The kernel adds the routes of new addresses
        itself.
        """
        index = self._netlink.index(missing.veth.interface)
        self._netlink.set_up(index)
        if any(":" in address for address in missing.addresses):
            namespaces.inside(self.path, partial(_allow_v6, missing.veth.interface))
        for address in missing.addresses:
            self._netlink.add_address(index, ip_interface(address))
        for address in missing.veth.addresses:
            if address not in missing.addresses and subnet_of(address) in missing.subnets:
                with suppress(FileExistsError):
                    self._netlink.add_subnet_route(index, ip_interface(address))


def _allow_v6(interface: str) -> None:
    """Enable IPv6 on an interface, since Docker disables it in containers. Skip the write if it is on: the sysctl may be
    read-only.
    """
    setting = Path("/proc/sys/net/ipv6/conf", interface, "disable_ipv6")
    if setting.exists() and setting.read_text().strip() != "0":
        setting.write_text("0")

"""Enables IPv4 forwarding for stackd's devices, without making the host a router for its neighbours.

`net.ipv4.ip_forward` belongs to the host's administrator. If it is on, nothing is done. If it is off, forwarding is enabled for
each interface, and a filter limits it to packets for stackd's devices. The filter is removed when another program, such as
Docker, turns `ip_forward` on. All state is in the kernel, so the bridge, the routing mesh and several daemons can share it.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from stackd.net.kernel.filter_table import NO_FILTER, Filter, FilterTable
from stackd.net.kernel.netlink import Link, Netlink

TABLE = "ip stackd_forwarding"

OWNER_ALIAS = "stackd "
"""Prefix of the interface alias that marks a network device as stackd's and in need of IP forwarding: the node-local bridge and
the routing mesh's device.
"""

_SYSCTLS = Path("/proc/sys/net/ipv4")

_OFF, _ON, _FILTERED = "0", "1", "2"
"""Values of an interface's `forwarding` sysctl. The kernel treats 2 like 1, so it can mark the interfaces that we enabled."""

_lock = threading.Lock()


class Forwarding:
    """Manages the per-interface IPv4 forwarding sysctls and the nftables filter that let the host route packets for stackd's
    devices only.
    """

    def __init__(self) -> None:
        self._table = FilterTable(TABLE)

    def sync(self) -> list[str]:
        """Enable IPv4 forwarding for stackd's network devices while any exist, and disable it afterwards. Return a description
        of each external change that was undone.

        Raises OSError or NftFailed.
        """
        with _lock:
            if (_SYSCTLS / "ip_forward").read_text().strip() != _OFF:
                self._table.load(NO_FILTER)
                return []
            with Netlink() as netlink:
                links, addressed = netlink.links(), {index for index, _ in netlink.addresses()}
            own = [link for link in links if link.alias.startswith(OWNER_ALIAS)]
            others = [link for link in links if link not in own and (not link.master or link.index in addressed)]
            filtered = [link for link in others if link.name != "lo" and _read(link) in (_OFF, _FILTERED)]
            if not own:
                _write(filtered, _OFF)
                self._table.load(NO_FILTER)
                return []
            self._table.load(build_filter(own, filtered, [link.master for link in links]))
            repairs = [f"nftables table {TABLE}"] if self._table.repair() else []
            _write(own, _ON)
            _write(filtered, _FILTERED)
            return repairs

    def close(self) -> None:
        """Close the sockets and leave the kernel state unchanged."""
        self._table.close()


def build_filter(own: Sequence[Link], filtered: Sequence[Link], masters: Sequence[int]) -> Filter:
    """Return the nftables rules that let packets arriving on the `filtered` host interfaces be forwarded only to stackd's `own`
    devices. `masters` are the indexes of interfaces that have ports, such as bridges.

    With br_netfilter, frames between the ports of a bridge pass the forward chain too. They are accepted, since they aren't
    routed.
    """
    bridged = "".join(
        f'        iif {link.index} oif {link.index} meta iifkind "bridge" accept\n'
        for link in filtered
        if link.index in masters
    )
    definitions = f"""\
    set own {{ type iface_index; }}
    set filtered {{ type iface_index; }}
    chain forward {{
        type filter hook forward priority filter
{bridged}\
        iif @filtered oif != @own drop
    }}
"""
    sets = {"own": own, "filtered": filtered}
    return Filter(definitions, {name: frozenset(str(link.index) for link in links) for name, links in sets.items()})


def _read(link: Link) -> str:
    """Return an interface's `forwarding` sysctl, or "" if the interface is gone or has no IPv4."""
    try:
        return (_SYSCTLS / "conf" / link.name / "forwarding").read_text().strip()
    except FileNotFoundError:
        return ""


def _write(links: Sequence[Link], value: str) -> None:
    for link in links:
        if _read(link) not in (value, ""):
            with suppress(FileNotFoundError):
                (_SYSCTLS / "conf" / link.name / "forwarding").write_text(value)

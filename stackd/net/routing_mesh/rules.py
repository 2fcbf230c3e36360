"""nftables rules of the routing mesh, as text. No I/O.

A connection is forwarded at most once: traffic from another host always goes to a local task. The connection's mark records the
other host, so replies return the same way and the task sees the client's address. A client is masqueraded only if its address
is local to this host or belongs to the target host.

A new connection from another host is accepted only if it is for a mesh port, or if a NAT rule publishes its port.

The ICMP error for a packet that is too large for the mesh's device must reach its sender, so it doesn't take the connection's
route. Open connections depend on it when the MTU shrinks.

Each forwarding host has its own conntrack zone, because a load balancer may use one source port towards several nodes.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from ipaddress import IPv4Address, IPv4Network

from stackd.net.constants import MESH_DEVICE
from stackd.net.kernel.filter_table import Filter, render_changes
from stackd.net.overlay.tunnel import hardware_address
from stackd.net.routing_mesh.desired_state import HostWeight, MeshPort

DEVICE = MESH_DEVICE

TABLE = "ip stackd_mesh"

MAX_CHOICES = 128
"""Maximum number of entries in the nftables map from which the routing mesh picks a random host for a connection. There is one
entry per task; with more tasks, each host gets a proportional share.
"""

_MARKS = 0x53000000
"""High byte of the firewall marks with which the routing mesh routes a connection to another host. The low three bytes are
taken from that host's address.
"""

_TAILSCALE_RANGE = IPv4Network("100.64.0.0/10")
"""Tailscale drops packets with a source in this range (RFC 6598) unless they arrive on its own device."""

_DUMMY_SOURCE = "192.0.0.8"
"""The IPv4 dummy address (RFC 7600)."""

_Port = tuple[str, int]


def mark_of(host: str) -> int:
    """Return the firewall mark for connections to and from another host. It is also the ID of the routing table for that
    host.
    """
    return _MARKS | int(IPv4Address(host)) & 0xFFFFFF


def zone_of(host: str) -> int:
    """Return the conntrack zone for connections that arrive from another host."""
    return int(IPv4Address(host)) & 0xFFFF


def render_zone_probe() -> str:
    """Return a ruleset that changes nothing, but fails if the kernel lacks conntrack zones."""
    trial = f"{TABLE}_trial"
    return f"""\
table {trial} {{
    chain trial {{
        type filter hook prerouting priority raw
        ct original zone set 1
    }}
}}
delete table {trial}
"""


def render_table(hosts: Collection[str], ports: Sequence[MeshPort], here: str, *, has_zones: bool = True) -> str:
    """Return the ruleset that replaces the whole routing mesh table."""
    forwarded = _port_chains(hosts, ports, here)
    host_chains = "".join(_host_chain(host) for host in hosts)
    port_chains = "".join(forwarded.values())
    elements = ", ".join(map(_element, forwarded))
    published = ", ".join(sorted(_keys(ports)))
    origins = ", ".join(f"{_hardware(host)} : {mark_of(host):#x}" for host in hosts)
    zones = ", ".join(f"{_hardware(host)} : {zone_of(host)}" for host in hosts)
    return f"""\
{drop_table()}\
table {TABLE} {{
{host_chains}\
{port_chains}\
    map entrances {{
        type inet_proto . inet_service : verdict
{f"        elements = {{ {elements} }}{chr(10)}" if elements else ""}\
    }}
    set published {{
        type inet_proto . inet_service
{f"        elements = {{ {published} }}{chr(10)}" if published else ""}\
    }}
    chain admit {{
{_hide_tailscale_replies(hosts)}\
        ct state established,related accept
        ct status dnat accept
        fib daddr type local meta l4proto {{ tcp, udp }} meta l4proto . th dport @published accept
        drop
    }}
    chain input {{
        type filter hook input priority filter - 10
        iifname "{DEVICE}" goto admit
    }}
    chain forward {{
        type filter hook forward priority filter - 10
        iifname "{DEVICE}" goto admit
    }}
    chain martians {{
        type filter hook prerouting priority raw
        iifname "{DEVICE}" ip daddr 127.0.0.0/8 drop
{f'        iifname "{DEVICE}" ct original zone set ether saddr map {{ {zones} }}{chr(10)}' if has_zones else ""}\
    }}
    chain arriving {{
        type filter hook prerouting priority mangle
        iifname "{DEVICE}" ct state new ct mark set ether saddr map {{ {origins} }}
        iifname != "{DEVICE}" ct mark & 0xff000000 == {_MARKS:#x} meta mark set ct mark
    }}
    chain sending {{
        type route hook output priority mangle
        icmp type destination-unreachable icmp code frag-needed accept
        ct mark & 0xff000000 == {_MARKS:#x} meta mark set ct mark
    }}
    chain prerouting {{
        type nat hook prerouting priority dstnat - 10
        iifname "{DEVICE}" accept
        fib daddr type local meta l4proto {{ tcp, udp }} meta l4proto . th dport vmap @entrances
    }}
    chain output {{
        type nat hook output priority -110
        fib daddr type local meta l4proto {{ tcp, udp }} meta l4proto . th dport vmap @entrances
    }}
    chain leaving {{
        type filter hook postrouting priority mangle
        oifname "{DEVICE}" tcp flags syn / syn,rst tcp option maxseg size set rt mtu
        oifname "{DEVICE}" meta mark set 0
    }}
    chain postrouting {{
        type nat hook postrouting priority srcnat - 10
        oifname "{DEVICE}" fib saddr type local masquerade
        oifname "{DEVICE}" ip saddr . ip daddr {{ {", ".join(f"{host} . {host}" for host in hosts)} }} masquerade
    }}
}}
"""


def render_update(hosts: Collection[str], before: Sequence[MeshPort], after: Sequence[MeshPort], here: str) -> str:
    """Return the nft commands that change the published ports in the routing mesh's loaded table from `before` to `after`. The
    `hosts` must be unchanged.

    Replacing the whole table could let a packet miss both the old and the new rules.
    """
    old, new = _port_chains(hosts, before, here), _port_chains(hosts, after, here)
    text = render_changes(TABLE, *(Filter(elements={"published": _keys(ports)}) for ports in (before, after)))
    for port in old:
        if port not in new:
            text += f"delete element {TABLE} entrances {{ {port[0]} . {port[1]} }}\n"
            text += f"flush chain {TABLE} {_chain(port)}\ndelete chain {TABLE} {_chain(port)}\n"
    for port, chain in new.items():
        if port not in old:
            text += f"table {TABLE} {{\n{chain}}}\nadd element {TABLE} entrances {{ {_element(port)} }}\n"
        elif chain != old[port]:
            text += f"flush chain {TABLE} {_chain(port)}\ntable {TABLE} {{\n{chain}}}\n"
    return text


def drop_table() -> str:
    """Return the ruleset that deletes the routing mesh table, whether or not it exists."""
    return f"add table {TABLE}\ndelete table {TABLE}\n"


def _hide_tailscale_replies(hosts: Collection[str]) -> str:
    """Return the rule that lets replies from hosts in Tailscale's range pass Tailscale's filter, or "" without such hosts.

    A reply has the other host's address until NAT restores the one that the client dialed, which happens after the filter. In
    between, it gets a dummy source. Conntrack and routing have already seen the real one.
    """
    if not any(IPv4Address(host) in _TAILSCALE_RANGE for host in hosts):
        return ""
    return f"        ct direction reply ct status dnat ip saddr {_TAILSCALE_RANGE} ip saddr set {_DUMMY_SOURCE}\n"


def _host_chain(host: str) -> str:
    mark = f"{mark_of(host):#x}"
    return f"    chain {_host_chain_name(host)} {{\n        ct mark set {mark} meta mark set {mark} dnat to {host}\n    }}\n"


def _port_chains(hosts: Collection[str], ports: Sequence[MeshPort], here: str) -> dict[_Port, str]:
    """Return the nftables chains of the routing mesh ports that have tasks on other hosts."""
    forwarded = (one for one in ports if any(weight.host != here for weight in one.shares))
    return {(one.protocol, one.number): _port_chain(one, here, hosts) for one in forwarded}


def _port_chain(mesh_port: MeshPort, here: str, hosts: Collection[str]) -> str:
    """Return the nftables chain that sends a new connection on a routing mesh port to a random host, weighted by its number of
    tasks. The last rule is a fallback for packets that are in the chain while it is replaced.
    """
    verdicts = [
        "accept" if weight.host == here else f"goto {_host_chain_name(weight.host)}"
        for weight in _scaled([one for one in mesh_port.shares if one.host == here or one.host in hosts])
        for _ in range(weight.tasks)
    ]
    choices = ", ".join(f"{number} : {verdict}" for number, verdict in enumerate(verdicts))
    choose = f"        numgen random mod {len(verdicts)} vmap {{ {choices} }}\n        {verdicts[0]}\n" if verdicts else ""
    return f"    chain {_chain((mesh_port.protocol, mesh_port.number))} {{\n{choose}    }}\n"


def _scaled(weights: Sequence[HostWeight]) -> list[HostWeight]:
    total = sum(weight.tasks for weight in weights)
    if total <= MAX_CHOICES:
        return list(weights)
    return [HostWeight(host=weight.host, tasks=max(1, weight.tasks * MAX_CHOICES // total)) for weight in weights]


def _hardware(host: str) -> str:
    return hardware_address(IPv4Address(host).packed).hex(":")


def _host_chain_name(host: str) -> str:
    return f"to_{IPv4Address(host).packed.hex()}"


def _keys(ports: Sequence[MeshPort]) -> frozenset[str]:
    return frozenset(f"{one.protocol} . {one.number}" for one in ports)


def _element(port: _Port) -> str:
    return f"{port[0]} . {port[1]} : goto {_chain(port)}"


def _chain(port: _Port) -> str:
    return f"{port[0]}_{port[1]}"

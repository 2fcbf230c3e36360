"""Virtual IPs and their backends, rendered as nftables rules for a task's network namespace. No I/O.

The client's own namespace picks the backend, so packets take no extra hop and the server sees the client's address. Each
virtual IP has its own chain, found through a map, so the cost of changing a service depends only on its number of tasks.
Existing connections keep their backend. A virtual IP without backends rejects connections, but see `kernel.refusals`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from ipaddress import ip_address

from stackd.base.ids import TaskId
from stackd.net.desired_state import DesiredNetwork, NetworkMember, NetworkService

VipBackends = Mapping[str, tuple[str, ...]]
"""The backend addresses of each virtual IP."""

TABLE = "inet stackd"

NAMED_MAP_FROM = 64
"""Number of backends from which a virtual IP keeps them in a named map, whose entries can change one by one. Smaller maps are
part of their rule, which is cheap to replace.
"""


def vip_backends(network: DesiredNetwork) -> VipBackends:
    """Return the backend addresses of each virtual IP on a network."""
    return {address: tasks for service in network.services for address, tasks in service_backends(service).items()}


def waiting_vips(network: DesiredNetwork) -> frozenset[str]:
    """Return the virtual IPs of a network whose clients wait for the next task."""
    return frozenset(address for one in network.services if one.waits for address in (one.v4, one.v6) if address)


def chosen_members(service: NetworkService) -> list[NetworkMember]:
    """Return the tasks that get a service's new connections."""
    serving = [member for member in service.members if member.balanced]
    serving = serving or [member for member in service.members if member.is_standby]
    serving = [member for member in serving if not member.is_cut_off] or serving
    relieved = relieved_by(serving)
    return [member for member in serving if member.task_id not in relieved] or serving


def relieved_by(members: Iterable[NetworkMember]) -> set[TaskId]:
    """Return the tasks whose new connections go to one of `members` instead."""
    successors = (member for member in members if member.balanced and member.relieves)
    return {relieved for member in successors for relieved in (member.relieves, member.also_relieves) if relieved}


def service_backends(service: NetworkService) -> VipBackends:
    """Return the backend addresses of a service's virtual IPs on one network."""
    vips: dict[str, tuple[str, ...]] = {}
    serving = chosen_members(service)
    if service.v4:
        vips[service.v4] = tuple(sorted(member.v4 for member in serving if member.v4))
    if service.v6:
        vips[service.v6] = tuple(sorted(member.v6 for member in serving if member.v6))
    return vips


def removed_backends(before: VipBackends, after: VipBackends) -> dict[str, frozenset[str]]:
    """Return the backends that are gone, for each virtual IP that has lost any."""
    changed = (address for address, tasks in before.items() if tasks != after.get(address))
    return {address: gone for address in changed if (gone := _difference(before[address], after.get(address, ())))}


@lru_cache(16)
def _difference(before: tuple[str, ...], after: tuple[str, ...]) -> frozenset[str]:
    """Return the backends that only `before` has. It is cached, because every task on a network sees the same change."""
    return frozenset(before).difference(after)


def has_named_map(backends: Sequence[str]) -> bool:
    return len(backends) >= NAMED_MAP_FROM


def keeping_positions(before: VipBackends, after: VipBackends) -> VipBackends:
    """Return `after`, with the backends of each named map ordered so that few of its entries differ from those in `before`."""
    return {
        address: _reordered(before.get(address, ()), backends) if has_named_map(backends) else backends
        for address, backends in after.items()
    }


def _reordered(before: tuple[str, ...], after: tuple[str, ...]) -> tuple[str, ...]:
    """Keep each backend at its position. The new ones, and those beyond the new end, fill the gaps."""
    wanted = set(after)
    head = before[: len(after)]
    others = sorted(wanted.difference(head), reverse=True)
    if len(wanted) != len(after) or len(set(head)) != len(head):
        return after  # two tasks claim one address
    kept = [backend if backend in wanted else others.pop() for backend in head]
    return (*kept, *reversed(others))


def render_table(vips: VipBackends, gateway_interface: str, gate: str = "") -> str:
    """Return the nft commands that create a task's load balancer table, with rules for the virtual IPs `vips`. `gate` is an
    optional chain that blocks traffic from other tasks on the node-local bridge.
    """
    return f"""\
table {TABLE} {{
{gate}\
{_render_vips(vips, gateway_interface) if vips else ""}\
}}
"""


def render_isolation_update(isolation_chain: str) -> str:
    """Return the nftables ruleset that replaces the chain that isolates a task on the node-local bridge, in an already loaded
    table.
    """
    return f"flush chain {TABLE} gate\ntable {TABLE} {{\n{isolation_chain}}}\n"


def _render_vips(vips: VipBackends, gateway_interface: str) -> str:
    """Return the nftables chains and maps that DNAT each virtual IP to its backend tasks.

    A backend without an interface on the overlay network is reached through `gateway_interface`, on the node-local bridge, with
    masquerading so that replies return.
    """
    chains = "".join(_chain_with_rules(address, vips[address]) for address in vips)
    return f"""\
{chains}\
{_map("services4", "ipv4_addr", [one for one in vips if ":" not in one])}\
{_map("services6", "ipv6_addr", [one for one in vips if ":" in one])}\
    chain output {{
        type nat hook output priority -100
        ip daddr vmap @services4
        ip6 daddr vmap @services6
    }}
    chain postrouting {{
        type nat hook postrouting priority srcnat
        oifname "{gateway_interface}" ct status dnat masquerade
    }}
"""


def render_update(before: VipBackends, after: VipBackends) -> str:
    """Return the nft commands that change a task's load balancer rules from the virtual IPs and backends in `before` to those
    in `after`, or "" if they are equal.

    Neither may be empty, because a table without virtual IPs has no maps to add to.
    """
    return "".join(_changes(before, after))


def _changes(before: VipBackends, after: VipBackends) -> Iterator[str]:
    for address in before:
        if address not in after:
            chain = f"{TABLE} {chain_of(address)}"
            yield f"delete element {TABLE} {_map_of(address)} {{ {address} }}\nflush chain {chain}\ndelete chain {chain}\n"
            yield _map_deletion(address, before[address])
    for address, backends in after.items():
        if before.get(address) == backends:
            continue
        chain = chain_of(address)
        yield f"flush chain {TABLE} {chain}\n" if address in before else f"add chain {TABLE} {chain}\n"
        yield _map_deletion(address, before.get(address, ()))
        if has_named_map(backends):
            yield f"table {TABLE} {{\n{_named_map(address, backends)}}}\n"
        yield from (f"add rule {TABLE} {chain} {rule}\n" for rule in _rules(address, backends))
        if address not in before:
            yield f"add element {TABLE} {_map_of(address)} {{ {address} : goto {chain} }}\n"


def _chain_with_rules(address: str, backends: Sequence[str]) -> str:
    rules = "".join(f"        {rule}\n" for rule in _rules(address, backends))
    return f"{_named_map(address, backends)}    chain {chain_of(address)} {{\n{rules}    }}\n"


def _named_map(address: str, backends: Sequence[str]) -> str:
    """Return the definition of a virtual IP's named map, or "" if it needs none. The map has the name of the chain."""
    if not has_named_map(backends):
        return ""
    return f"""\
    map {chain_of(address)} {{
        typeof numgen random mod 2 : {_family(address)} daddr
        elements = {{ {_entries(backends)} }}
    }}
"""


def _map_deletion(address: str, backends: Sequence[str]) -> str:
    return f"delete map {TABLE} {chain_of(address)}\n" if has_named_map(backends) else ""


def _entries(backends: Sequence[str]) -> str:
    return ", ".join(f"{number} : {backend}" for number, backend in enumerate(backends))


def _family(address: str) -> str:
    return "ip6" if ":" in address else "ip"


def _rules(address: str, backends: Sequence[str]) -> Sequence[str]:
    """Return the nftables rules that DNAT a virtual IP to one of its backends, or reject connections if it has none.

    Backends are picked at random: with round robin, every client would start with the same one. The last rule is a fallback to
    the first backend, for packets that pass through the chain while it is being replaced.
    """
    if not backends:
        return "meta l4proto tcp reject with tcp reset", "reject"
    family = _family(address)
    to_first = f"dnat {family} to {backends[0]}"
    if len(backends) == 1:
        return (to_first,)
    choice = f"@{chain_of(address)}" if has_named_map(backends) else f"{{ {_entries(backends)} }}"
    return (f"dnat {family} to numgen random mod {len(backends)} map {choice}", to_first)


def _map(name: str, kind: str, addresses: Sequence[str]) -> str:
    elements = ", ".join(f"{address} : goto {chain_of(address)}" for address in addresses)
    content = f"        elements = {{ {elements} }}\n" if elements else ""
    return f"    map {name} {{\n        type {kind} : verdict\n{content}    }}\n"


def _map_of(address: str) -> str:
    return "services6" if ":" in address else "services4"


def chain_of(address: str) -> str:
    """Return the name of the nftables chain for a virtual IP."""
    return f"to_{ip_address(address).packed.hex()}"

"""nftables rules that make new TCP connections wait while nothing accepts them (docs/design/066). No I/O.

They drop the reset that answers a SYN, so the client sends its SYN again. Whatever does listen is still reached.
"""

from __future__ import annotations

from collections.abc import Collection

from stackd.net.kernel.filter_table import NO_FILTER, Filter

PORTS_TABLE = "inet stackd_waiting"
VIP_CHAIN = "waiting"

_REFUSAL = "tcp flags & (rst | ack) == rst | ack tcp sequence 0"
"""The answer to a SYN for a closed port (RFC 9293, 3.10.7.1). Resets of open connections have their sequence number."""

_AFTER_NAT = 200
"""Priority at which a reply again comes from the address and port that the client has connected to."""


def port_filter(ports: Collection[int]) -> Filter:
    """Return the host's table that makes the clients of these published ports wait."""
    definitions = f"""\
    set ports {{ type inet_service; }}
    chain refusals {{
        type filter hook postrouting priority {_AFTER_NAT}
        {_REFUSAL} tcp sport @ports fib saddr type local drop
    }}
"""
    return Filter(definitions, {"ports": frozenset(map(str, ports))}) if ports else NO_FILTER


def render_vip_update(table: str, before: Collection[str], after: Collection[str]) -> str:
    """Return the commands that change the virtual IPs for which a task's connections wait. The chain exists only while there
    are any, so that it costs nothing at other times.
    """
    if before == after:
        return ""
    chain = f"{table} {VIP_CHAIN}"
    text = f"flush chain {chain}\n" if before else f"add chain {chain} {{ type filter hook input priority {_AFTER_NAT}; }}\n"
    rules = "".join(f"add rule {chain} {'ip6' if ':' in one else 'ip'} saddr {one} {_REFUSAL} drop\n" for one in sorted(after))
    return text + (rules or f"delete chain {chain}\n")

"""nftables rules that make new TCP connections wait while nothing accepts them (design/routes). No I/O.

They drop the reset that answers a SYN, so the client sends its SYN again. Whatever does listen is still reached. The kernel
times each connection, so its wait ends even while the daemon is down.
"""

from __future__ import annotations

from collections.abc import Collection

from stackd.engine.state.routes.request_limits import WAIT_SECONDS
from stackd.net.constants import MESH_DEVICE
from stackd.net.kernel.filter_table import NO_FILTER, Filter

PORTS_TABLE = "inet stackd_waiting"
VIP_CHAIN = "waiting"

_REFUSAL = "tcp flags & (rst | ack) == rst | ack tcp sequence 0"
"""The answer to a SYN for a closed port (RFC 9293, 3.10.7.1). Resets of open connections have their sequence number."""

_AFTER_NAT = 200
"""Priority at which a reply again comes from the address and port that the client has connected to."""

MAX_ATTEMPTS = 16_384
"""Most connections that one table remembers. Further ones are refused at once."""

_REMEMBERED_SECONDS = 90
"""Time for which a connection is recognized. It covers the first SYN after the wait, which would otherwise begin another."""


def _hold_chain() -> str:
    """Return the chain that drops a connection's refusals for WAIT_SECONDS, with its sets. They all acknowledge the same random
    sequence number, which therefore identifies the connection.
    """
    attempts = f"typeof tcp ackseq; size {MAX_ATTEMPTS}; flags dynamic, timeout"
    return f"""\
    set seen {{ {attempts}; timeout {_REMEMBERED_SECONDS}s; }}
    set recent {{ {attempts}; timeout {WAIT_SECONDS}s; }}
    chain hold {{
        tcp ackseq != @seen add @seen {{ tcp ackseq }} add @recent {{ tcp ackseq }}
        tcp ackseq @recent drop
    }}
"""


def port_filter(ports: Collection[int]) -> Filter:
    """Return the host's table that makes the clients of these published ports wait. A connection that another node has
    forwarded waits only there.
    """
    definitions = f"""\
{_hold_chain()}\
    set ports {{ type inet_service; }}
    chain refusals {{
        type filter hook postrouting priority {_AFTER_NAT}
        {_REFUSAL} tcp sport @ports oifname != "{MESH_DEVICE}" fib saddr type local goto hold
    }}
"""
    return Filter(definitions, {"ports": frozenset(map(str, ports))}) if ports else NO_FILTER


def render_vip_update(table: str, before: Collection[str], after: Collection[str]) -> str:
    """Return the commands that change the virtual IPs for which a task's connections wait. The chains exist only while there
    are any, so that they cost nothing at other times.
    """
    if before == after:
        return ""
    chain = f"{table} {VIP_CHAIN}"
    if before:
        commands = [f"flush chain {chain}"]
    else:
        commands = [
            f"table {table} {{\n{_hold_chain()}}}",
            f"add chain {chain} {{ type filter hook input priority {_AFTER_NAT}; }}",
        ]
    for address in sorted(after):
        family = "ip6" if ":" in address else "ip"
        commands.append(f"add rule {chain} {family} saddr {address} {_REFUSAL} goto hold")
    if not after:
        commands += [f"delete chain {chain}", f"flush chain {table} hold", f"delete chain {table} hold"]
        commands += [f"delete set {table} seen", f"delete set {table} recent"]
    return "".join(f"{command}\n" for command in commands)

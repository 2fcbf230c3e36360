"""The nftables table that holds a task's first packet to a virtual IP until the task's rules for it are current. No I/O.

It is separate from the load balancer's table, so that listing that one doesn't make libnftables load iptables extensions. It
runs before connection tracking, so that the held packets of one UDP flow all get the same backend.
"""

from __future__ import annotations

from collections.abc import Set

from stackd.net.kernel.nft_messages import new_rule, transaction

TABLE = "inet stackd-hold"


def render_table(held: Set[str]) -> str:
    """Return the nft commands that create the table which queues a task's packets to the virtual IPs `held`.

    Packets wait until the task's load balancer rules are current. The table queues nothing until the rule of
    `encode_queue_rule` is added.
    """
    return f"""\
table {TABLE} {{
    set held4 {{ type ipv4_addr; }}
    set held6 {{ type ipv6_addr; }}
    chain hold {{
    }}
    chain output {{
        type filter hook output priority raw
        ip daddr @held4 goto hold
        ip6 daddr @held6 goto hold
    }}
}}
{render_update(frozenset(), held)}"""


def render_update(before: Set[str], after: Set[str]) -> str:
    """Return the nft commands that change the set of virtual IPs whose packets are queued from `before` to `after`, or "" if
    they are equal.
    """
    return "".join(
        f"{verb} element {TABLE} held{6 if ':' in address else 4} {{ {address} }}\n"
        for verb, addresses in (("delete", before - after), ("add", after - before))
        for address in sorted(addresses)
    )


def encode_queue_rule(queue_expression: bytes) -> bytes:
    """Return the netlink messages that add the nftables rule which queues packets to outdated virtual IPs for the daemon."""
    return transaction([new_rule(TABLE.split()[1], "hold", queue_expression)])

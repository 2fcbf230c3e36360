"""Ports of this host that rules lead to containers on others' bridges, for clients on other machines.

A table of our own, replaced as a whole in one transaction; its rules come before those of an engine, which may lead a port
elsewhere still (`detours`). Nothing else is touched: whoever has the bridge lets the packets pass, and brings the answers back.
Clients on this host, and in other containers, take the relay that has the port.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass

from stackd.net.kernel.nftables import NftFailed, OwnedTable
from stackd.net.ports import rules as ports
from stackd.net.ports.rules import Place, Target

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Forward:
    """One target of a port; `inside` is the subnet that it is in."""

    place: Place
    address: str
    port: int
    inside: str


class Forwards:
    """One table. Safe to call from any thread."""

    def __init__(self, table: str) -> None:
        self._name = table
        self._table = OwnedTable(f"ip {table}")

    def load(self, forwards: Sequence[Forward]) -> None:
        """Have exactly these. Without rules clients come through the relay, so a kernel that refuses them is no fault."""
        try:
            if self._table.is_available:
                self._table.replace(table(self._name, forwards) if forwards else "")
        except NftFailed as error:
            log.warning("containers see this host's address in place of their clients': error=%s", error)


def table(name: str, forwards: Sequence[Forward]) -> str:
    """The whole table; replaces one that exists."""
    rules = f"""\
table ip {name} {{
{ports.MAPS}\
    chain prerouting {{
        type nat hook prerouting priority dstnat - 5
        iifname "docker*" accept
        iifname "br-*" accept
{ports.LOOKUPS}\
    }}
}}
"""
    for place in dict.fromkeys(one.place for one in forwards):
        targets = [one for one in forwards if one.place == place]
        inside = sorted({one.inside for one in targets})
        rules += ports.lead(name, place, [Target(one.address, one.port) for one in targets], inside)
    return rules

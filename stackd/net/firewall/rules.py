"""A model of firewall rules that is common to iptables and nftables. No I/O.

It knows only interfaces and connection states. Any other condition, such as an address, may or may not hold. So a packet counts
as dropped only if it is dropped whatever its addresses and ports are, and a rule that admits only some clients is no finding.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase


class PacketVerdict(enum.Enum):
    ACCEPT = enum.auto()
    DROP = enum.auto()
    JUMP = enum.auto()
    RETURN = enum.auto()


class Hook(enum.StrEnum):
    INPUT = "input"
    FORWARD = "forward"
    OUTPUT = "output"


@dataclass(frozen=True, slots=True)
class Packet:
    """The first packet of a forwarded TCP or UDP connection. `is_dnat` is True if it is for a published port."""

    in_interface: str
    out_interface: str
    is_dnat: bool = False


@dataclass(frozen=True, slots=True)
class Rule:
    """A firewall rule with a verdict. `target` is the chain that it jumps to.

    `in_interfaces` and `out_interfaces` are shell patterns. A connection must have one state of each set in `states`, such as
    "new" or "dnat". `is_conditional` is True if the rule has further conditions.
    """

    verdict: PacketVerdict
    target: str = ""
    in_interfaces: tuple[str, ...] = ("*",)
    out_interfaces: tuple[str, ...] = ("*",)
    states: tuple[frozenset[str], ...] = ()
    is_icmp: bool = False
    is_conditional: bool = False

    def may_match(self, packet: Packet) -> bool:
        """Return True unless one of the rule's known conditions excludes the packet."""
        states = {"new", "dnat"} if packet.is_dnat else {"new"}
        return (
            not self.is_icmp
            and any(fnmatchcase(packet.in_interface, name) for name in self.in_interfaces)
            and any(fnmatchcase(packet.out_interface, name) for name in self.out_interfaces)
            and all(states & allowed for allowed in self.states)
        )


@dataclass(frozen=True, slots=True)
class BaseChain:
    """A chain that the kernel calls at a netfilter hook, for packets of the IP `versions`.

    `table` is the nftables family and table, or "" for iptables. `chains` has the rules of every chain in the table.
    """

    table: str
    name: str
    hook: Hook
    versions: tuple[int, ...]
    drops_by_default: bool
    chains: Mapping[str, Sequence[Rule]]

    def __str__(self) -> str:
        return f"nftables chain {self.table} {self.name}" if self.table else f"iptables chain {self.name}"

    def drops(self, packet: Packet) -> bool:
        """Return True if this chain drops the packet, whatever its addresses and ports are."""
        verdicts = _possible_verdicts(self.chains, self.name, packet, {})
        return PacketVerdict.ACCEPT not in verdicts and (self.drops_by_default or PacketVerdict.RETURN not in verdicts)

    @property
    def is_filtering(self) -> bool:
        """Return True if this chain drops any packets, by its policy or by one of its own rules."""
        return self.drops_by_default or any(rule.verdict is PacketVerdict.DROP for rule in self.chains[self.name])


def _possible_verdicts(
    chains: Mapping[str, Sequence[Rule]], name: str, packet: Packet, known: dict[str, set[PacketVerdict]]
) -> set[PacketVerdict]:
    """Return the ways in which a packet may leave the chain `name`. `known` caches the result for each chain."""
    if name in known:
        return known[name]
    verdicts = known[name] = set()
    for rule in chains.get(name, ()):
        if not rule.may_match(packet):
            continue
        is_final = not rule.is_conditional
        if rule.verdict is PacketVerdict.JUMP:
            inner = _possible_verdicts(chains, rule.target, packet, known)
            verdicts |= inner - {PacketVerdict.RETURN}
            is_final = is_final and PacketVerdict.RETURN not in inner
        else:
            verdicts.add(rule.verdict)
        if is_final:
            return verdicts
    verdicts.add(PacketVerdict.RETURN)
    return verdicts

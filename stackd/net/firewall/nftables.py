"""Parses native nftables tables from their JSON listing (libnftables-json(5)), and plans stackd's accept rules. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from fnmatch import fnmatchcase
from typing import Any

from stackd.net.firewall.accept_rules import COMMENT_PREFIX, AcceptRule, Traffic, is_in_place, rules_for
from stackd.net.firewall.rules import BaseChain, Hook, PacketVerdict, Rule

Json = Mapping[str, Any]

_VERSIONS = {"ip": (4,), "ip6": (6,), "inet": (4, 6)}
_VERDICTS = {
    "accept": PacketVerdict.ACCEPT,
    "drop": PacketVerdict.DROP,
    "reject": PacketVerdict.DROP,
    "return": PacketVerdict.RETURN,
}
_NOT_CONDITIONS = frozenset({"counter", "log", "mangle"})
_ICMP = frozenset({"icmp", "icmpv6", "ipv6-icmp"})
_IPTABLES_TABLES = ("filter", "mangle", "raw", "security")


def filter_chains(listing: Sequence[Json]) -> list[Json]:
    """Return the base chains in a listing that can filter IP packets at the input, forward or output hook, except stackd's."""
    return [
        chain
        for chain in _objects(listing, "chain")
        if chain.get("type") == "filter" and chain.get("hook") in tuple(Hook)
        if chain["family"] in _VERSIONS and not chain["table"].startswith("stackd")
    ]


def iptables_version(chain: Json) -> int:
    """Return the IP version of a base chain that has a name which iptables gives its chains, or 0 for any other chain."""
    is_iptables = chain["family"] != "inet" and chain["table"] in _IPTABLES_TABLES and chain["name"] == chain["hook"].upper()
    return _VERSIONS[chain["family"]][0] if is_iptables else 0


def table_of(chain: Json) -> str:
    """Return the family and name of a chain's table, such as "inet filter"."""
    return f"{chain['family']} {chain['table']}"


class NftablesTable:
    """One table of the administrator, parsed from its `listing`. `base_chains` are those of its chains that are examined."""

    def __init__(self, listing: Sequence[Json], base_chains: Sequence[Json]) -> None:
        self.name = table_of(base_chains[0])
        self._rules: dict[str, list[Json]] = defaultdict(list)
        for rule in _objects(listing, "rule"):
            self._rules[rule["chain"]].append(rule)
        chains = {
            name: tuple(parsed for rule in self._rules[name] for parsed in parse_rule(rule["expr"]))
            for name in (chain["name"] for chain in _objects(listing, "chain"))
        }
        others = (rule for rule in _objects(listing, "rule") if not rule.get("comment", "").startswith(COMMENT_PREFIX))
        self._administrators_accepts = [
            parsed
            for rule in others
            for parsed in parse_rule(rule["expr"])
            if parsed.verdict is PacketVerdict.ACCEPT and all(states & {"new", "dnat"} for states in parsed.states)
        ]
        self.base_chains = tuple(
            BaseChain(self.name, one["name"], Hook(one["hook"]), _VERSIONS[one["family"]], one.get("policy") == "drop", chains)
            for one in base_chains
            if one["name"] in chains
        )

    def mentions(self, text: str) -> bool:
        """Return True if a rule of the table contains `text`, such as an address."""
        return any(text in str(rule["expr"]) for rules in self._rules.values() for rule in rules)

    def plan(self, needed: Sequence[AcceptRule]) -> list[str]:
        """Return the nft commands that leave exactly the `needed` rules at the end of the chains that drop by default.

        Traffic for which the administrator has accept rules of their own is left to those.
        """
        commands, needed = [], [rule for rule in needed if not self._is_replaced(rule)]
        for chain in self.base_chains:
            rules, wanted, where = self._rules[chain.name], rules_for(chain, needed), f"{self.name} {chain.name}"
            if not is_in_place([rule.get("comment", "") for rule in rules], wanted):
                own = (rule for rule in rules if rule.get("comment", "").startswith(COMMENT_PREFIX))
                commands += [f"delete rule {where} handle {rule['handle']}" for rule in own]
                commands += [f"add rule {where} {rule.for_nftables()}" for rule in wanted]
        return commands

    def _is_replaced(self, needed: AcceptRule) -> bool:
        """Return True if an accept rule of the administrator names the device of one of stackd's rules, or published ports.

        Such a rule may admit only some clients and leave the others to the policy, which stackd's rule would override.
        """
        if needed.traffic not in (Traffic.ANY, Traffic.PUBLISHED):
            return False
        for rule in self._administrators_accepts:
            patterns = rule.out_interfaces if needed.is_outgoing else rule.in_interfaces
            is_for_dnat = needed.traffic is Traffic.PUBLISHED and frozenset({"dnat"}) in rule.states
            if any(fnmatchcase(needed.device, name) and (name != "*" or is_for_dnat) for name in patterns):
                return True
        return False


def parse_rule(statements: Sequence[Json], rule: Rule | None = None) -> Iterator[Rule]:
    """Yield the rules that the statements of one nftables rule amount to: none without a verdict, and one for each element of a
    verdict map. `rule` has the conditions of the statements before them.
    """
    rule = rule or Rule(PacketVerdict.ACCEPT)
    # Old versions of nftables list a statement that they can't convert as plain text.
    for kind, body in (item for one in statements for item in (one.items() if isinstance(one, dict) else [("text", one)])):
        if kind in _VERDICTS:
            yield replace(rule, verdict=_VERDICTS[kind])
        elif kind in ("jump", "goto"):
            yield replace(rule, verdict=PacketVerdict.JUMP, target=body["target"])
        elif kind == "vmap" and isinstance(body["data"], dict):
            for key, verdict in body["data"]["set"]:
                yield from parse_rule([{"match": {"op": "==", "left": body["key"], "right": key}}, verdict], rule)
        elif kind in ("vmap", "queue"):  # the verdict isn't in the listing
            yield replace(rule, is_conditional=True)
        elif kind == "match":
            rule = _with_match(rule, body)
        elif kind not in _NOT_CONDITIONS:
            rule = replace(rule, is_conditional=True)


def _with_match(rule: Rule, match: Json) -> Rule:
    """Return a rule with the condition of an nftables `match` statement added."""
    left, right = match["left"], match["right"]
    values = right["set"] if isinstance(right, dict) and "set" in right else right if isinstance(right, list) else [right]
    is_literal = all(isinstance(value, str) and not value.startswith("@") for value in values)
    if match["op"] not in ("==", "in") or not isinstance(left, dict):
        return replace(rule, is_conditional=True)
    match left:
        case {"payload": {"protocol": protocol}} if protocol in _ICMP:
            return replace(rule, is_icmp=True)
        case {"meta": {"key": "iifname" | "iif"}} if is_literal:
            return replace(rule, in_interfaces=tuple(values))
        case {"meta": {"key": "oifname" | "oif"}} if is_literal:
            return replace(rule, out_interfaces=tuple(values))
        case {"ct": {"key": "state" | "status"}} if is_literal:
            return replace(rule, states=(*rule.states, frozenset(values)))
        case _ if is_literal and _ICMP.issuperset(values):
            return replace(rule, is_icmp=True)
        case _:
            return replace(rule, is_conditional=True)


def _objects(listing: Sequence[Json], kind: str) -> Iterator[Json]:
    return (item[kind] for item in listing if kind in item)

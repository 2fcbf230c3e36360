"""Reads the filter table of iptables, and appends stackd's accept rules to it. ufw and Docker keep their rules there."""

from __future__ import annotations

import os
import shlex
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from stackd.net.firewall.accept_rules import COMMENT_PREFIX, AcceptRule, is_in_place, rules_for
from stackd.net.firewall.rules import BaseChain, Hook, PacketVerdict, Rule
from stackd.net.kernel.programs import find_program, run_program

_PROGRAMS = {4: "iptables", 6: "ip6tables"}
_LEGACY_TABLE_NAMES = {4: "/proc/thread-self/net/ip_tables_names", 6: "/proc/thread-self/net/ip6_tables_names"}
_VERDICTS = {
    "ACCEPT": PacketVerdict.ACCEPT,
    "DROP": PacketVerdict.DROP,
    "REJECT": PacketVerdict.DROP,
    "RETURN": PacketVerdict.RETURN,
}
_MAY_ACCEPT = ("NFQUEUE", "QUEUE")


class IptablesFilter:
    """The filter table for one IP version, parsed from the `listing` that `program -S` has printed."""

    def __init__(self, program: str, version: int, listing: str) -> None:
        self.program = program
        self._lines: dict[str, list[str]] = defaultdict(list)
        policies: dict[str, str] = {}
        for line in listing.splitlines():
            command, name, rest = [*line.split(" ", 2), "", ""][:3]
            if command == "-P":
                policies[name] = rest
            if command in ("-P", "-N", "-A"):
                self._lines[name] += [rest] if command == "-A" else []
        chains = {name: tuple(filter(None, map(parse_rule, lines))) for name, lines in self._lines.items()}
        self.base_chains = tuple(
            BaseChain("", name, Hook(name.lower()), (version,), policy == "DROP", chains) for name, policy in policies.items()
        )

    def plan(self, needed: Sequence[AcceptRule]) -> list[str]:
        """Return the iptables commands that leave exactly the `needed` rules at the end of the chains that drop by default."""
        commands = []
        for chain in self.base_chains:
            lines, wanted = self._lines[chain.name], rules_for(chain, needed)
            if not is_in_place([_comment(line) for line in lines], wanted):
                commands += [f"-D {chain.name} {line}" for line in lines if _comment(line).startswith(COMMENT_PREFIX)]
                commands += [f"-A {chain.name} {rule.for_iptables()}" for rule in wanted]
        return commands

    def apply(self, commands: Sequence[str]) -> None:
        """Run iptables commands in one transaction. Raises OSError."""
        run_program(f"{self.program}-restore", "--wait", "--noflush", stdin="\n".join(("*filter", *commands, "COMMIT\n")))


def read_filter(version: int, *, is_legacy: bool) -> IptablesFilter | None:
    """Read the filter table of iptables' legacy or nftables variant. Return None if no installed program can list it."""
    plain = _PROGRAMS[version]
    program = next(filter(find_program, (f"{plain}-{'legacy' if is_legacy else 'nft'}", plain)), None)
    try:
        return IptablesFilter(program, version, run_program(program, "--wait", "-S")) if program else None
    except OSError:
        return None  # the table has native nftables rules


def legacy_versions() -> list[int]:
    """Return the IP versions for which the kernel has a filter table of legacy iptables, which nftables can't see."""
    paths = ((version, Path(name)) for version, name in _LEGACY_TABLE_NAMES.items() if os.access(name, os.R_OK))
    return [version for version, path in paths if "filter" in path.read_text().split()]


def parse_rule(line: str) -> Rule | None:
    """Parse a rule as `iptables -S` prints it after the chain's name. Return None if it has no target."""
    rule = Rule(PacketVerdict.JUMP)
    for option, value in _options(line):
        match option:
            case "-j" | "-g" if value in _MAY_ACCEPT:
                return replace(rule, verdict=PacketVerdict.ACCEPT, is_conditional=True)
            case "-j" | "-g":  # other targets, such as LOG, behave like a jump to an empty chain
                return replace(rule, verdict=_VERDICTS.get(value, PacketVerdict.JUMP), target=value)
            case "-i":
                rule = replace(rule, in_interfaces=(value.replace("+", "*"),))
            case "-o":
                rule = replace(rule, out_interfaces=(value.replace("+", "*"),))
            case "--ctstate" | "--state":
                rule = replace(rule, states=(*rule.states, frozenset(value.lower().split(","))))
            case "-p" if "icmp" in value:
                rule = replace(rule, is_icmp=True)
            case "-m" | "--comment":
                pass
            case _:
                rule = replace(rule, is_conditional=True)
    return None


def _options(line: str) -> Iterator[tuple[str, str]]:
    """Yield each option of an iptables rule with its first argument. A negated option starts with `!`."""
    try:
        words = shlex.split(line) if '"' in line else line.split()
    except ValueError:
        words = line.split()
    for before, word, after in zip(["", *words], words, [*words[1:], ""], strict=False):
        if word.startswith("-") and before != "--comment":
            yield f"!{word}" if before == "!" else word, after


def _comment(line: str) -> str:
    return dict(_options(line)).get("--comment", "") if COMMENT_PREFIX in line else ""

"""Keeps stackd's accept rules at the end of the host's firewall chains, and reports the traffic that is dropped nevertheless.

The rules follow from the devices that exist, and all state is in the kernel. So the bridge, the routing mesh and several
daemons can each call this without knowing of the others.
"""

from __future__ import annotations

import logging
import math
import os
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass

from stackd.engine.state.values import NodeWarning
from stackd.net.constants import MESH_DEVICE
from stackd.net.firewall import commands, firewalld, iptables, nftables
from stackd.net.firewall.accept_rules import needed_rules
from stackd.net.firewall.commands import Firewall
from stackd.net.firewall.iptables import IptablesFilter
from stackd.net.firewall.nftables import NftablesTable
from stackd.net.firewall.rules import BaseChain, Hook, Packet
from stackd.net.kernel.host_interfaces import HostInterfaces
from stackd.net.kernel.nftables import NftFailed, RulesetWatcher, open_nft

log = logging.getLogger(__name__)

RETRY_SECONDS = 15.0
"""Delay before a failed change of an unchanged firewall is tried again. Each try may start firewall-cmd, which is slow."""

_DOCKER_BRIDGE = "docker0"

_lock = threading.Lock()


@dataclass(frozen=True, slots=True)
class HostRuleset:
    """The packet filters that other programs have on this host."""

    iptables: Sequence[IptablesFilter] = ()
    nftables: Sequence[NftablesTable] = ()

    @property
    def base_chains(self) -> list[BaseChain]:
        return [chain for tables in (self.iptables, self.nftables) for table in tables for chain in table.base_chains]

    @property
    def firewall(self) -> Firewall:
        """Return the firewall that filters the packets for this host, if there is one."""
        inputs = [chain for chain in self.base_chains if chain.hook is Hook.INPUT]
        owners = [(chain, _owner_of(chain)) for chain in inputs]
        front_ends = (owner for _, owner in owners if owner.name in (commands.UFW, commands.FIREWALLD))
        return next(front_ends, None) or next((owner for chain, owner in owners if chain.is_filtering), Firewall())

    def warnings(self, host: HostInterfaces, *, uses_docker: bool) -> Iterator[NodeWarning]:
        """Yield a warning for each device of tasks whose forwarded packets one of the chains drops."""
        chains = [chain for chain in self.base_chains if chain.hook is Hook.FORWARD and 4 in chain.versions]
        blocked: set[str] = set()
        for device, effect, packets in _forwarded_traffic(host, uses_docker=uses_docker):
            chain = next((one for one in chains if packets and all(map(one.drops, packets))), None)
            if chain is None or device in blocked:
                continue
            blocked.add(device)
            is_dockers = device == _DOCKER_BRIDGE and _lacks_docker_setup(chain)
            command = "systemctl restart docker" if is_dockers else commands.allow_forwarding(_owner_of(chain), device)
            cause = f"the {chain} drops the packets that are forwarded through {device}"
            yield NodeWarning(code="net.firewall.forward", effect=effect, cause=cause, hint=f"run `{command}`", is_outage=True)


class FirewallReconciler:
    """Keeps stackd's accept rules in the firewall of the caller's network namespace. Does nothing without root."""

    def __init__(self) -> None:
        self.ruleset = HostRuleset()
        """The host's packet filters, as the last `sync` has left them."""
        self._synced: object = None
        self._retry_at = math.inf
        self._last_error = ""

    def sync(self, host: HostInterfaces, *, uses_docker: bool) -> bool:
        """Bring the accept rules up to date with the host's devices and firewall, and return True if any rule was changed.

        Nothing is read unless the devices or the ruleset have changed. Errors are logged, and retried after a while.
        """
        bridges = _bridges_of_tasks(host, uses_docker=uses_docker)
        state = (_generation(), needed_rules(host), host.uplinks, bridges)
        is_retry_due = time.monotonic() >= self._retry_at
        if os.geteuid() != 0 or (state == self._synced and not is_retry_due and not iptables.legacy_versions()):
            return False
        self._synced, self._retry_at = state, math.inf
        try:
            with _lock:
                self.ruleset = read_ruleset()
                has_changed = _extend(self.ruleset, host, bridges)
                if has_changed:
                    self.ruleset = read_ruleset()
        except (OSError, NftFailed) as error:
            self._retry_at = time.monotonic() + RETRY_SECONDS
            if self._last_error != str(error):
                self._last_error = str(error)
                log.warning("failed to add stackd's rules to the host's firewall: error=%s", error)
            return False
        self._last_error = ""
        return has_changed


def sync_firewall() -> None:
    """Update stackd's accept rules in the host's firewall at once, after a device was created or deleted. Errors are logged."""
    try:
        with _lock:
            host = HostInterfaces.read()
            _extend(read_ruleset(), host, host.task_bridges)
    except (OSError, NftFailed) as error:
        log.warning("failed to add stackd's rules to the host's firewall: error=%s", error)


def read_ruleset() -> HostRuleset:
    """Read the packet filters of other programs in the caller's network namespace. Raises OSError or NftFailed."""
    filters = [iptables.read_filter(version, is_legacy=True) for version in iptables.legacy_versions()]
    nft = open_nft() if _generation() is not None else None
    if nft is None:
        filters = filters or [iptables.read_filter(version, is_legacy=False) for version in (4, 6)]
        return HostRuleset(tuple(filter(None, filters)))
    with closing(nft):
        chains = nftables.filter_chains(nft.list_objects("chains"))
        versions = sorted(set(map(nftables.iptables_version, chains)) - {0})
        readable = {version: found for version in versions if (found := iptables.read_filter(version, is_legacy=False))}
        native = defaultdict(list)
        for chain in chains:
            if nftables.iptables_version(chain) not in readable:
                native[nftables.table_of(chain)].append(chain)
        tables = [NftablesTable(nft.list_objects(f"table {name}"), own) for name, own in native.items()]
    return HostRuleset((*filter(None, filters), *readable.values()), tables)


def _extend(ruleset: HostRuleset, host: HostInterfaces, bridges: Sequence[str]) -> bool:
    """Add, move and delete stackd's accept rules in the host's packet filters, and return True if any was changed."""
    needed, has_changed = needed_rules(host), False
    for table in ruleset.iptables:
        if changes := table.plan(needed):
            table.apply(changes)
            has_changed = True
    for native in ruleset.nftables:
        if native.name == firewalld.TABLE:
            has_changed |= firewalld.configure(native, host, bridges)
        elif (changes := native.plan(needed)) and (nft := open_nft()):
            with closing(nft):
                nft.run("\n".join(changes))
            has_changed = True
    return has_changed


def _generation() -> int | None:
    """Return the number that changes with every nftables transaction, or None without root or nftables."""
    with suppress(OSError), RulesetWatcher() as watcher:
        return watcher.generation()
    return None


def _bridges_of_tasks(host: HostInterfaces, *, uses_docker: bool) -> list[str]:
    """Return the bridges through which this host's tasks reach other machines."""
    return [*host.task_bridges, *([_DOCKER_BRIDGE] if uses_docker and host.has(_DOCKER_BRIDGE) else [])]


def _forwarded_traffic(host: HostInterfaces, *, uses_docker: bool) -> Iterator[tuple[str, str, list[Packet]]]:
    """Yield each kind of traffic that the host forwards for tasks: its device, the effect of dropping it, and a packet for each
    path that it can take.
    """
    uplinks = [link.name for link in host.uplinks]
    for bridge in _bridges_of_tasks(host, uses_docker=uses_docker):
        yield bridge, "its tasks cannot reach other machines", [Packet(bridge, uplink) for uplink in uplinks]
    for bridge in host.task_bridges:
        yield bridge, "other machines cannot reach its published ports", [Packet(one, bridge, is_dnat=True) for one in uplinks]
    if host.has(MESH_DEVICE):
        outgoing = [Packet(uplink, MESH_DEVICE, is_dnat=True) for uplink in uplinks]
        yield MESH_DEVICE, "its published ports do not lead to tasks on other nodes", outgoing
        incoming = [Packet(MESH_DEVICE, bridge, is_dnat=True) for bridge in host.task_bridges]
        yield MESH_DEVICE, "the published ports of other nodes do not lead to its tasks", incoming


def _owner_of(chain: BaseChain) -> Firewall:
    """Return the firewall through which an administrator changes a chain."""
    if chain.table == firewalld.TABLE or "INPUT_ZONES" in chain.chains:
        return Firewall(commands.FIREWALLD)
    if chain.table:
        return Firewall(commands.NFTABLES, f"{chain.table} {chain.name}")
    return Firewall(commands.UFW if {"ufw-user-input", "ufw6-user-input"} & chain.chains.keys() else commands.IPTABLES)


def _lacks_docker_setup(chain: BaseChain) -> bool:
    """Return True if a chain that drops the packets of Docker's bridge lacks what Docker adds to it when it starts.

    For firewalld, that is a zone. Docker refuses to start if its bridge has been put in any other zone.
    """
    if _owner_of(chain).name == commands.FIREWALLD:
        return True
    return not chain.table and not any(rule.target in ("DOCKER", "DOCKER-FORWARD") for rule in chain.chains[chain.name])

"""The nftables rules in one task's network namespace: load balancing for virtual IPs, and isolation from other tasks."""

from __future__ import annotations

import socket
import time
from collections.abc import Container, Set
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from stackd.net.dns import sockets
from stackd.net.kernel import namespaces, refusals
from stackd.net.kernel.conntrack import Flow, delete_flows, has_flows, has_udp_senders, keep_half_closed_connections
from stackd.net.kernel.nftables import NftFailed, RulesetWatcher, open_nft
from stackd.net.kernel.removed_backends import RemovedBackends
from stackd.net.kernel.table_drift import has_drifted
from stackd.net.overlay import load_balancer
from stackd.net.overlay.endpoint import GATEWAY_INTERFACE
from stackd.net.overlay.load_balancer import VipBackends
from stackd.net.overlay.load_balancer_netlink import encode_backend_update


@dataclass(frozen=True, slots=True)
class Ruleset:
    """The content of the nftables rules in a task's network namespace.

    - `isolation_chain`: an optional chain that blocks traffic from other tasks on the node-local bridge.
    - `waiting`: the virtual IPs whose new TCP connections wait for a task.
    """

    backends: VipBackends = field(default_factory=dict)
    isolation_chain: str = ""
    waiting: frozenset[str] = frozenset()


class TaskRules:
    """Loads and repairs the rules in the network namespace at the path `namespace`, which must remain valid until `close`.
    Not thread-safe.
    """

    def __init__(self, namespace: str) -> None:
        self._namespace = namespace
        self._watcher = RulesetWatcher.inside(namespace)
        self._loaded: Ruleset | None = Ruleset()
        """The rules in the kernel, or None if they are unknown after a failure."""
        self._shrunk_vips: set[str] = set()
        """Virtual IPs that have lost backends, and may still have stale UDP conntrack entries."""
        self._removed: RemovedBackends[tuple[str, str]] = RemovedBackends()
        """The former backends, each after its virtual IP."""

    def close(self) -> None:
        """Close the socket in the namespace, and leave the rules in place."""
        self._watcher.close()

    def load(self, wanted: Ruleset) -> None:
        """Change the task's rules to `wanted`. Raises OSError or NftFailed."""
        before = self._loaded
        if wanted == before:
            return
        self._loaded = None
        with self._watcher.changing():
            if before is None or not self._change(before, wanted):
                self._replace(wanted)
                namespaces.inside(self._namespace, keep_half_closed_connections)
        self._loaded = wanted
        if before is not None:
            for address, gone in load_balancer.removed_backends(before.backends, wanted.backends).items():
                self._shrunk_vips.add(address)
                self._removed.add(((address, backend) for backend in gone), time.monotonic())
            self.delete_stale_flows(force=False)

    def repair(self) -> bool:
        """Reload the task's rules if another program has changed them, and return True in that case. Raises OSError or
        NftFailed.
        """
        if self._loaded is None or not self._watcher.has_changed():
            return False
        with self._watcher.checking():
            if not has_drifted(self._run, load_balancer.TABLE, _render(self._loaded)):
                return False
            self._replace(self._loaded)
        return True

    def delete_stale_flows(self, *, force: bool = True) -> None:
        """Delete the task's UDP flows and connection attempts that still lead to backends that were removed from a virtual IP.

        Scanning the conntrack table takes milliseconds. So without `force`, it is deferred while the task has no UDP socket
        that could use the entries.
        """
        if self._loaded is None:
            return
        overdue = self._removed.take_due(time.monotonic()) if force else set()
        if not self._shrunk_vips and not overdue:
            return
        with suppress(OSError):  # without conntrack access, the entries expire after two minutes
            if has_flows(self._watcher):
                namespaces.inside(self._namespace, partial(self._delete_stale_flows, self._loaded.backends, overdue, force))
            else:
                self._shrunk_vips = set()

    def clear(self) -> None:
        """Delete stackd's nftables tables for load balancing and DNS from a container's network namespace. Errors are ignored,
        because leftover rules are harmless once the container has left its networks.
        """
        for table in (load_balancer.TABLE, sockets.TABLE):
            with suppress(NftFailed):
                self._run(_deletion(table))

    def _replace(self, wanted: Ruleset) -> None:
        """Replace the task's table in one transaction.

        It is deleted only if it exists: after any deletion, the kernel may delay the next transaction by 10 ms or more.
        """
        deletion = _deletion(load_balancer.TABLE) if self._watcher.has_table(load_balancer.TABLE) else ""
        self._run(deletion + _render(wanted))

    def _change(self, before: Ruleset, wanted: Ruleset) -> bool:
        """Apply an incremental change to the task's rules. Return False if they need a full reload, because the change adds or
        removes a whole part, or because the tables aren't as we left them.
        """
        if not wanted.backends or _parts(before) != _parts(wanted):
            return False
        others = refusals.render_vip_update(load_balancer.TABLE, before.waiting, wanted.waiting)
        if wanted.isolation_chain != before.isolation_chain:
            others += load_balancer.render_isolation_update(wanted.isolation_chain)
        try:
            if not others and (batch := encode_backend_update(before.backends, wanted.backends)):
                self._watcher.load(batch)
            else:
                self._run(load_balancer.render_update(before.backends, wanted.backends) + others)
        except NftFailed, OSError:
            return False
        return True

    def _delete_stale_flows(self, backends: VipBackends, overdue: Set[tuple[str, str]], force: bool) -> None:
        if force or has_udp_senders():
            is_stuck = partial(_is_stuck, backends, overdue) if overdue else None
            families = {socket.AF_INET6 if ":" in vip else socket.AF_INET for vip in self._shrunk_vips}
            delete_flows(partial(_is_stale, backends, self._shrunk_vips), is_stuck=is_stuck, udp_families=families)
            self._shrunk_vips = set()

    def _run(self, text: str) -> str:
        """Run nft commands in the task's network namespace, using a temporary libnftables context. A long-lived context would
        hold one of the few file descriptors that libnftables can use.
        """
        nft = open_nft(self._namespace)
        if nft is None:
            raise NftFailed("neither libnftables nor the nft command is installed")
        try:
            return nft.run(text)
        finally:
            nft.close()


def _render(rules: Ruleset) -> str:
    table = load_balancer.render_table(rules.backends, GATEWAY_INTERFACE, rules.isolation_chain)
    return table + refusals.render_vip_update(load_balancer.TABLE, frozenset(), rules.waiting)


def _deletion(table: str) -> str:
    """Return the nft commands that delete a table, and also succeed if it doesn't exist."""
    return f"add table {table}\ndelete table {table}\n"


def _parts(rules: Ruleset) -> tuple[bool, bool]:
    return bool(rules.backends), bool(rules.isolation_chain)


def _is_stale(backends: VipBackends, addresses: Container[str], flow: Flow) -> bool:
    return flow.address in addresses and flow.reply_source not in backends.get(flow.address, ())


def _is_stuck(backends: VipBackends, overdue: Container[tuple[str, str]], flow: Flow) -> bool:
    return (flow.address, flow.reply_source) in overdue and flow.reply_source not in backends.get(flow.address, ())

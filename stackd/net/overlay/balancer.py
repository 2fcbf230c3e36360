"""Keeps the load balancer rules of a node's tasks in line with the backends of the virtual IPs (docs/design/036).

The kernel balances by itself, so no packet waits for the daemon.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from stackd.base.ids import NetworkId
from stackd.net.kernel.nftables import NftFailed
from stackd.net.overlay.load_balancer import VipBackends
from stackd.net.overlay.task_rules import Ruleset, TaskRules

log = logging.getLogger(__name__)

EAGER_TASKS = 100
"""Number of local tasks on a network above which additional backends wait for the next other change or periodic check."""


@dataclass(slots=True)
class _Client:
    """The load balancer state of one task that connects to virtual IPs."""

    rules: TaskRules
    namespace: str
    networks: Sequence[NetworkId]
    isolation_chain: str


class LoadBalancer:
    """Keeps the rules in the network namespaces of a node's tasks in line with the backends of the virtual IPs. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._backends: Mapping[NetworkId, VipBackends] = {}
        self._waiting: Mapping[NetworkId, frozenset[str]] = {}
        self._clients: dict[str, _Client] = {}

    def close(self) -> None:
        """Bring all tasks' rules up to date, and leave them in place."""
        with self._lock:
            for name, client in self._clients.items():
                self._update(name)
                client.rules.close()
            self._clients.clear()

    def add(self, name: str, namespace: str, networks: Sequence[NetworkId], isolation_chain: str) -> None:
        """Load the rules of a task that uses the virtual IPs of `networks`. The path `namespace` must remain valid until the
        task is removed.

        Raises OSError or NftFailed. If only the loading has failed, `repair` tries again.
        """
        with self._lock:
            client = self._clients[name] = _Client(TaskRules(namespace), namespace, networks, isolation_chain)
            client.rules.load(self._ruleset(client))

    def remove(self, name: str, *, clear: bool = False) -> None:
        """Forget a task, if it is known. With `clear`, also delete its rules."""
        with self._lock:
            if (client := self._clients.pop(name, None)) is None:
                return
            if clear:
                client.rules.clear()
            client.rules.close()

    def set_backends(self, backends: Mapping[NetworkId, VipBackends], waiting: Mapping[NetworkId, frozenset[str]]) -> None:
        """Set the backends of all virtual IPs. When this returns, new connections of all tasks go only to these backends. Those
        to the `waiting` addresses aren't refused.

        Errors are logged, and `repair` retries.
        """
        with self._lock:
            before, self._backends = self._backends, backends
            waited, self._waiting = self._waiting, waiting
            for network in before.keys() | backends.keys():
                is_urgent = waited.get(network) != waiting.get(network)
                self._apply_change(network, before.get(network, {}), backends.get(network, {}), is_urgent=is_urgent)

    def set_isolation(self, chains: Mapping[str, str]) -> None:
        """Replace the firewall rules that isolate these tasks from others on the node-local bridge.

        Errors are logged, and `repair` retries.
        """
        with self._lock:
            for name, chain in chains.items():
                if (client := self._clients.get(name)) and client.isolation_chain != chain:
                    client.isolation_chain = chain
                    self._update(name)

    def repair(self) -> list[str]:
        """Retry failed updates, delete stale UDP flows, and restore rules that another program has changed. Return the names of
        the tasks whose rules were restored.
        """
        with self._lock:
            names = list(self._clients)
        return [name for name in names if self._repair(name)]

    def _repair(self, name: str) -> bool:
        with self._lock:
            if (client := self._clients.get(name)) is None:
                return False
            try:
                was_changed = client.rules.repair()
            except (OSError, NftFailed) as error:
                log.warning("failed to check the load balancer rules: endpoint=%s error=%s", name, error)
                was_changed = False
            self._update(name)
            client.rules.delete_stale_flows()
            return was_changed

    def _apply_change(self, network: NetworkId, before: VipBackends, after: VipBackends, *, is_urgent: bool) -> None:
        if not is_urgent and (before is after or before == after):
            return
        names = [name for name, client in self._clients.items() if network in client.networks]
        if is_urgent or len(names) <= EAGER_TASKS or not _only_adds_backends(before, after):
            for name in names:
                self._update(name)

    def _update(self, name: str) -> None:
        client = self._clients[name]
        try:
            client.rules.load(self._ruleset(client))
        except (OSError, NftFailed) as error:
            log.warning("failed to update the load balancer rules: endpoint=%s error=%s", name, error)

    def _ruleset(self, client: _Client) -> Ruleset:
        backends: dict[str, tuple[str, ...]] = {}
        for network in client.networks:
            backends.update(self._backends.get(network, {}))
        waiting = frozenset(address for network in client.networks for address in self._waiting.get(network, ()))
        return Ruleset(backends, client.isolation_chain, waiting)


def _only_adds_backends(before: VipBackends, after: VipBackends) -> bool:
    """Return True if the rules for `before` still lead every connection to a backend that serves."""
    changed = (address for address, tasks in before.items() if tasks != after[address])
    return before.keys() == after.keys() and all(before[one] and set(before[one]) <= set(after[one]) for one in changed)

"""Keeps the load balancer rules of a node's tasks in line with the backends of the virtual IPs (design/networks).

The kernel balances by itself, so no packet waits for the daemon.

A fixed subset of backends for each client would need fewer changes, but one busy proxy would load only its subset.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from stackd.base.ids import NetworkId
from stackd.net.kernel.nftables import NftFailed
from stackd.net.overlay.load_balancer import VipBackends, keeping_positions, removed_backends
from stackd.net.overlay.task_rules import Ruleset, TaskRules

log = logging.getLogger(__name__)

EAGER_TASKS = 100
"""Number of local tasks on a network above which it is crowded, and changes that no connection depends on are batched."""

BATCH_PAUSE_RATIO, MAX_BATCH_PAUSE_SECONDS = 8, 1.0
"""The pause between two batches, as a multiple of the time that the first has taken, and its limit."""

_Addresses = Mapping[NetworkId, frozenset[str]]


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
        self._waiting: _Addresses = {}
        self._clients: dict[str, _Client] = {}
        self._batch: dict[NetworkId, frozenset[str]] = {}
        """The former backends that are still in the tasks' rules."""
        self._pause_ends_at = 0.0

    @property
    def may_batch(self) -> bool:
        """Return True if removals are waiting for a batch, or the node has so many tasks that they might."""
        return bool(self._batch) or len(self._clients) > EAGER_TASKS

    @property
    def batch_due_at(self) -> float:
        """Return the monotonic time at which to call `apply_due_batch`, or infinity if no removal is waiting."""
        return self._pause_ends_at if self._batch else math.inf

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

    def set_backends(self, backends: Mapping[NetworkId, VipBackends], waiting: _Addresses, retiring: _Addresses) -> None:
        """Set the backends of all virtual IPs. When this returns, new connections of all tasks go only to these backends or,
        until the next batch, to the `retiring` ones, which still serve. Those to the `waiting` addresses aren't refused.

        Errors are logged, and `repair` retries.
        """
        with self._lock:
            previous = self._backends
            self._backends = {network: keeping_positions(previous.get(network, {}), vips) for network, vips in backends.items()}
            waited, self._waiting = self._waiting, waiting
            for network in previous.keys() | backends.keys():
                if waited.get(network) != waiting.get(network):
                    self._update_network(network)
                else:
                    self._apply_change(network, previous.get(network, {}), retiring.get(network, frozenset()))

    def apply_due_batch(self) -> None:
        """Remove the retiring backends from the tasks' rules, unless the pause after the previous batch still lasts."""
        with self._lock:
            if (began := time.monotonic()) < self.batch_due_at:
                return
            for network in list(self._batch):
                self._update_network(network)
            ended = time.monotonic()
            self._pause_ends_at = ended + min(BATCH_PAUSE_RATIO * (ended - began), MAX_BATCH_PAUSE_SECONDS)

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
        """Retry failed updates, delete stale flows, and restore rules that another program has changed. Return the names of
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

    def _apply_change(self, network: NetworkId, before: VipBackends, retiring: frozenset[str]) -> None:
        """Update the rules of a network's tasks, unless it is crowded and they still lead only to backends that serve."""
        after, batch = self._backends.get(network, {}), self._batch.get(network, frozenset())
        if before == after and batch <= retiring:
            return
        batch = batch.union(*removed_backends(before, after).values())
        can_wait = batch <= retiring and _keeps_a_backend_of_each_vip(before, after)
        if not can_wait or len(self._clients_on(network)) <= EAGER_TASKS:
            self._update_network(network)
        elif batch:
            self._batch[network] = batch

    def _clients_on(self, network: NetworkId) -> list[str]:
        return [name for name, client in self._clients.items() if network in client.networks]

    def _update_network(self, network: NetworkId) -> None:
        for name in self._clients_on(network):
            self._update(name)
        self._batch.pop(network, None)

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


def _keeps_a_backend_of_each_vip(before: VipBackends, after: VipBackends) -> bool:
    changed = (address for address, tasks in before.items() if tasks != after[address])
    return before.keys() == after.keys() and all(set(before[one]).intersection(after[one]) for one in changed)

"""Decides which tasks' load balancer rules are updated when the backends of a virtual IP change (docs/design/036).

Invariant: while the daemon runs, no packet is balanced by outdated rules. A change is applied at once in the tasks that use the
virtual IP. In the others, a rule holds the first packet to that address until their rules are current. They also catch up in
the background, because nothing is held while the daemon is down.
"""

from __future__ import annotations

import logging
import os
import select
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from stackd.base.ids import NetworkId
from stackd.net.kernel.nftables import NftFailed
from stackd.net.kernel.packet_queue import PacketQueue, queue_expression
from stackd.net.overlay.load_balancer import VipBackends
from stackd.net.overlay.task_rules import Ruleset, TaskRules

log = logging.getLogger(__name__)

EAGER_TASKS = 8
"""Number of local tasks on a network up to which all of them get every load balancer change immediately, rather than on demand.

The tasks of a small network thus never wait for the daemon.
"""

CATCH_UP_SECONDS = 0.5
"""Minimum delay before a backend change is applied to the tasks that don't use that virtual IP.

All changes in the meantime are applied with it.
"""

CATCH_UP_PAUSE_RATIO = 50
"""Minimum ratio of the delay between background updates of load balancer rules to the CPU time of the previous update, which
limits them to 2 % of a core.
"""


@dataclass(slots=True)
class _Client:
    """The load balancer state of one task that connects to virtual IPs.

    If it has a packet `queue`, its rules are updated immediately only for the virtual IPs in `used`, and on demand for the
    others.
    """

    rules: TaskRules
    namespace: str
    networks: Sequence[NetworkId]
    isolation_chain: str
    is_on_crowded_network: bool = False
    queue: PacketQueue | None = None
    used: set[str] = field(default_factory=set)


class LoadBalancer:
    """Keeps the rules in the network namespaces of a node's tasks in line with the backends of the virtual IPs. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._backends: Mapping[NetworkId, VipBackends] = {}
        self._clients: dict[str, _Client] = {}
        self._behind: set[str] = set()
        """The tasks whose load balancer rules are outdated and wait for the next background update."""
        self._pause_seconds = CATCH_UP_SECONDS
        self._by_descriptor: dict[int, str] = {}
        self._poller = select.epoll()
        self._wakeup = os.eventfd(0)
        self._poller.register(self._wakeup, select.EPOLLIN)
        self._is_closed = False
        self._thread: threading.Thread | None = None

    def close(self) -> None:
        """Bring all tasks' rules up to date, and leave them in place."""
        with self._lock:
            if self._is_closed:
                return
            self._is_closed = True
        os.eventfd_write(self._wakeup, 1)
        if self._thread is not None:
            self._thread.join()
        for name in list(self._clients):
            self._catch_up(name)
            self.remove(name)
        self._poller.close()
        os.close(self._wakeup)

    def add(self, name: str, namespace: str, networks: Sequence[NetworkId], isolation_chain: str) -> None:
        """Load the rules of a task that uses the virtual IPs of `networks`. The path `namespace` must remain valid until the
        task is removed.

        Raises OSError or NftFailed. If only the loading has failed, `repair` tries again.
        """
        with self._lock:
            client = self._clients[name] = _Client(TaskRules(namespace), namespace, networks, isolation_chain)
            for other in self._newly_crowded(networks):
                if self._start_holding(other) and other != name:
                    self._update(other)
            client.rules.load(self._ruleset(client))

    def remove(self, name: str, *, clear: bool = False) -> None:
        """Forget a task, if it is known. With `clear`, also delete its rules."""
        with self._lock:
            self._behind.discard(name)
            if (client := self._clients.pop(name, None)) is None:
                return
            if clear:
                client.rules.clear()
            if client.queue is not None:
                with suppress(OSError), client.queue.waiting():  # closing the queue would drop the waiting packets
                    self._poller.unregister(client.queue)
                del self._by_descriptor[client.queue.fileno()]
                client.queue.close()
            client.rules.close()

    def set_backends(self, backends: Mapping[NetworkId, VipBackends]) -> None:
        """Set the backends of all virtual IPs. When this returns, new connections of all tasks go to these backends.

        Errors are logged, and `repair` retries.
        """
        with self._lock:
            before, self._backends = self._backends, backends
            was_idle = not self._behind
            for network in before.keys() | backends.keys():
                self._apply_change(network, before.get(network, {}), backends.get(network, {}))
            if was_idle and self._behind:
                os.eventfd_write(self._wakeup, 1)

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
            if name not in self._behind:
                self._update(name)
            client.rules.delete_stale_flows()
            return was_changed

    def _apply_change(self, network: NetworkId, before: VipBackends, after: VipBackends) -> None:
        """Apply a network's new backends to the load balancer rules of the tasks that need them immediately.

        A new virtual IP is added to all tasks, because packets to it aren't queued for an on-demand update yet.
        """
        if before is after or before == after:
            return
        has_new_address = not after.keys() <= before.keys()
        changed = {address for address, tasks in before.items() if tasks != after.get(address)}
        for name, client in self._clients.items():
            if network not in client.networks:
                continue
            if client.queue is None or has_new_address or not client.used.isdisjoint(changed):
                self._update(name)
            else:
                self._behind.add(name)

    def _update(self, name: str) -> None:
        self._behind.discard(name)
        client = self._clients[name]
        try:
            client.rules.load(self._ruleset(client))
        except (OSError, NftFailed) as error:
            log.warning("failed to update the load balancer rules: endpoint=%s error=%s", name, error)

    def _ruleset(self, client: _Client) -> Ruleset:
        backends: dict[str, tuple[str, ...]] = {}
        for network in client.networks:
            backends.update(self._backends.get(network, {}))
        held = frozenset(backends.keys() - client.used) if client.queue is not None else None
        return Ruleset(backends, client.isolation_chain, held)

    def _newly_crowded(self, networks: Iterable[NetworkId]) -> set[str]:
        """Return the tasks that should switch to on-demand load balancer updates, because one of their networks now has more
        than EAGER_TASKS local tasks.
        """
        groups = ([name for name, client in self._clients.items() if network in client.networks] for network in networks)
        crowded = (name for group in groups if len(group) > EAGER_TASKS for name in group)
        return {name for name in crowded if not self._clients[name].is_on_crowded_network}

    def _start_holding(self, name: str) -> bool:
        """Switch a task to on-demand load balancer updates, in which its packets to unused virtual IPs are queued until its
        rules are current. Return False if that isn't possible.
        """
        client = self._clients[name]
        client.is_on_crowded_network, client.queue = True, self._open_queue(name, client.namespace)
        return client.queue is not None

    def _open_queue(self, name: str, namespace: str) -> PacketQueue | None:
        """Open the netfilter queue that receives a task's packets while its load balancer rules are outdated.

        Return None if this host doesn't support it; the task then gets every change immediately.
        """
        if not queue_expression():
            return None
        try:
            if self._thread is None:
                thread = threading.Thread(target=self._run, name="balancer", daemon=True)
                thread.start()
                self._thread = thread
            queue = PacketQueue.inside(namespace)
        except (OSError, RuntimeError) as error:  # RuntimeError: no thread could be started
            log.info(
                "cannot queue a task's packets, so its load balancer rules are updated at every change: endpoint=%s error=%s",
                name,
                error,
            )
            return None
        self._by_descriptor[queue.fileno()] = name
        self._poller.register(queue, select.EPOLLIN)
        return queue

    # The background thread

    def _run(self) -> None:
        while not self._is_closed:
            try:
                if self._behind:
                    self._catch_up_after_pause()
                else:
                    self._serve_held_packets(None)
            except Exception:  # the thread must go on, or held packets would wait forever
                log.exception("failed to update the load balancer rules in the background")

    def _catch_up_after_pause(self) -> None:
        due = time.monotonic() + self._pause_seconds
        while not self._is_closed and (left := due - time.monotonic()) > 0:
            self._serve_held_packets(left)
        cpu_began = time.thread_time()
        for name in list(self._behind):
            self._catch_up(name)
            self._serve_held_packets(0)
        self._pause_seconds = max(CATCH_UP_SECONDS, CATCH_UP_PAUSE_RATIO * (time.thread_time() - cpu_began))

    def _catch_up(self, name: str) -> None:
        with self._lock:
            if name in self._behind:
                self._update(name)

    def _serve_held_packets(self, timeout_seconds: float | None) -> None:
        """Wait for queued packets to virtual IPs, and release each once its task's load balancer rules are up to date."""
        for descriptor, _ in self._poller.poll(timeout_seconds):
            if descriptor == self._wakeup:
                os.eventfd_read(self._wakeup)
                continue
            with self._lock:
                if name := self._by_descriptor.get(descriptor):
                    self._release(name, self._clients[name])

    def _release(self, name: str, client: _Client) -> None:
        assert client.queue is not None
        with client.queue.waiting() as addresses:
            client.used |= addresses & self._ruleset(client).backends.keys()
            self._update(name)

"""Simulated clients. Each reads and writes a few keys, one operation at a time, and records its history."""

from __future__ import annotations

import enum
from collections.abc import Callable

from msgspec.structs import replace

from stackd.raft.consensus import OutcomeUnknown
from stackd.raft.node import Node, Ticket
from tests.simulation.raft.cluster import Cluster
from tests.simulation.raft.host import Host
from tests.simulation.raft.linearizability import Operation, Read, Write
from tests.simulation.raft.machine import Put, encode

TIMEOUT_SECONDS = (0.15, 1.5)
"""Client timeouts, chosen at random per request. After a timeout, the outcome is unknown.

The short one keeps clients from being stuck on a partitioned leader while the rest of the cluster moves on.
"""

KEY_SECONDS = 1.5
"""How long clients use the same keys. Short per-key histories are fast to check for linearizability."""

THINK_SECONDS = 0.06
LARGE_BYTES = 20_000


class Outcome(enum.Enum):
    """The outcome of a write, as seen by the client."""

    DONE = enum.auto()
    REFUSED = enum.auto()
    UNKNOWN = enum.auto()


class Client:
    """A simulated client. `history` records its operations and their results."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self.history: list[Operation] = []
        self.is_active = True
        self._cluster = cluster
        self._name = f"c{number}"
        self._random = cluster.time.random(f"client/{number}")
        self._count = 0
        self._think()

    def _think(self) -> None:
        self._cluster.time.after(self._random.expovariate(1 / THINK_SECONDS), self._act)

    def _act(self) -> None:
        if not self.is_active:
            return
        host = self._choose_host()
        if host is None:
            self._think()
        elif self._random.random() < 0.5:
            self._read(host)
        else:
            if self._random.random() < 0.1:
                self._burst(host)
            self._write(host)

    def _choose_host(self) -> Host | None:
        """Return a host for the next request: usually a leader, and sometimes any running host."""
        running = [host for host, _ in self._cluster.running()]
        leading = [host for host, node in self._cluster.running() if node.leads]
        choices = leading if leading and self._random.random() < 0.9 else running
        return self._random.choice(choices) if choices else None

    def _key(self) -> str:
        return f"{int(self._cluster.time.now / KEY_SECONDS)}.{self._random.randrange(2)}"

    def _new_value(self) -> str:
        self._count += 1
        return f"{self._name}-{self._count}"

    def _burst(self, host: Host) -> None:
        """Propose a burst of writes, some of them large, without waiting for their results."""
        for _ in range(self._random.randint(2, 12)):
            size = self._random.randrange(LARGE_BYTES) if self._random.random() < 0.1 else 0
            self._propose(host, Put("bulk", self._new_value(), bytes(size)), lambda outcome: None)

    def _write(self, host: Host) -> None:
        key, value, called = self._key(), self._new_value(), self._cluster.next_event()

        def on_outcome(outcome: Outcome) -> None:
            if outcome is Outcome.DONE:
                self.history.append(Operation(key, Write(value), called, self._cluster.next_event()))
            elif outcome is Outcome.UNKNOWN:
                self.history.append(Operation(key, Write(value), called))

        self._propose(host, Put(key, value), self._with_timeout(on_outcome))

    def _read(self, host: Host) -> None:
        key, called = self._key(), self._cluster.next_event()

        def on_done(ticket: Ticket | None) -> None:
            if ticket is not None and ticket.index is not None:
                self._cluster.checks.saw_read(host, ticket.index)
                value = host.machine.table.get(key)
                on_outcome(Outcome.DONE, Operation(key, Read(value), called, self._cluster.next_event()))
            else:
                on_outcome(Outcome.REFUSED)

        def keep(outcome: Outcome, *operation: Operation) -> None:
            self.history.extend(operation)

        on_outcome = self._with_timeout(keep)
        self._cluster.submit(host, lambda node: node.read(), on_done)

    def _propose(self, host: Host, command: Put, on_outcome: Callable[[Outcome], None]) -> None:
        def on_done(ticket: Ticket | None) -> None:
            if ticket is None or isinstance(ticket.error, OutcomeUnknown):
                on_outcome(Outcome.UNKNOWN)
            elif ticket.index is not None:
                self._cluster.checks.saw_acknowledgement(host, command.value, ticket.index)
                on_outcome(Outcome.DONE)
            else:
                self._cluster.checks.saw_refusal(command.value)
                on_outcome(Outcome.REFUSED)

        if host.node is None:  # the host has just crashed
            on_outcome(Outcome.REFUSED)
        else:
            self._cluster.submit(host, lambda node: node.propose(encode(at_level_of(node, command)), node.term), on_done)

    def _with_timeout(self, on_outcome: Callable[..., None]) -> Callable[..., None]:
        """Wrap a callback to receive the first response, or Outcome.UNKNOWN on timeout, then schedule the next operation."""
        waiting = [True]

        def once(*answer: object) -> None:
            if waiting:
                waiting.clear()
                on_outcome(*answer)
                self._think()

        self._cluster.time.after(self._random.choice(TIMEOUT_SECONDS), lambda: once(Outcome.UNKNOWN))
        return once


def at_level_of(node: Node, command: Put) -> Put:
    """Return `command` tagged with the cluster's current feature level."""
    return replace(command, level=node.membership.feature_level)

"""Runs one seed of the Raft simulation: clients and random faults, then a fault-free period in which the cluster must
recover.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from random import Random

from stackd.raft.node import Settings, Ticket
from tests.simulation.raft.checks import Violation
from tests.simulation.raft.clients import Client
from tests.simulation.raft.cluster import NEWEST_LEVEL, Cluster
from tests.simulation.raft.faults import FaultInjector
from tests.simulation.raft.linearizability import Read, why_not_linearizable
from tests.simulation.raft.machine import Put, encode

FAULT_SECONDS = 10.0
RECOVERY_SECONDS = 10.0
"""Time allowed after the last fault to elect a leader, catch up every member and commit a write."""

CLIENTS = 5

MAX_ENTRIES_BESIDE_A_SNAPSHOT = 100
"""Maximum number of entries expected to commit while a snapshot is being written."""


@dataclass(frozen=True, slots=True)
class Report:
    """Statistics of one simulation run."""

    seed: int
    counts: Counter[str]
    entries: int
    acknowledged: int
    reads: int


class HistoryFailed(Exception):
    """A simulation run violated an invariant. The message has the seed, the end of the trace and a command to reproduce it."""


def run(seed: int, favourite: str = "") -> Report:
    """Run the simulation for `seed`, favouring the fault kind `favourite` if given. Raises HistoryFailed."""
    cluster = Cluster(seed, *_cluster_parameters(seed))
    try:
        return _run(cluster, favourite)
    except (Exception, Violation) as error:
        what = error if isinstance(error, Violation) else f"{type(error).__name__}: {error}"
        trace = "\n".join(cluster.trace)
        again = f".venv/bin/python tests/simulation/raft/soak.py --seed {seed} --count 1"
        raise HistoryFailed(f"seed {seed}: {what}\n{trace}\nat {cluster.time.now:.4f} s; again: {again}") from error


def _cluster_parameters(seed: int) -> tuple[int, Settings]:
    """Return the cluster size and settings for a seed. Limits are small, so that rare code paths run often."""
    random = Random(f"{seed}/shape")
    return random.choice([1, 3, 3, 3, 4, 5]), Settings(
        snapshot_entries=random.choice([20, 60, 10_000]),
        snapshot_retry_entries=10,
        kept_entries=random.choice([0, 5, 30]),
        segment_bytes=random.choice([2_000, 20_000, 4_000_000]),
        feature_level=random.choice([NEWEST_LEVEL - 1, NEWEST_LEVEL]),
    )


def _run(cluster: Cluster, favourite: str) -> Report:
    clients = [Client(cluster, number) for number in range(CLIENTS)]
    faults = FaultInjector(cluster, favourite)
    cluster.time.run_until(FAULT_SECONDS)
    faults.heal()
    _wait_for_recovery(cluster)
    for client in clients:
        client.is_active = False
    cluster.time.run_until(cluster.time.now + 3.0)
    _check_all_equal(cluster)
    _check_all_bounded(cluster)
    lost = cluster.checks.lost_keys
    history = [operation for client in clients for operation in client.history if operation.key not in lost]
    if why := why_not_linearizable(history):
        raise Violation(why)
    reads = sum(isinstance(operation.action, Read) for operation in history)
    return Report(cluster.seed, faults.counts, len(cluster.checks.agreed), len(cluster.checks.acknowledged), reads)


def _wait_for_recovery(cluster: Cluster) -> None:
    """Wait until there is a leader, all members are caught-up voters at the newest feature level, and a new write commits."""
    agreed, until = len(cluster.checks.agreed), cluster.time.now + RECOVERY_SECONDS
    written: list[int] = []
    while missing := _unmet_recovery_condition(cluster, agreed) or (not written and "a new write"):
        if cluster.time.now >= until:
            raise Violation(f"{RECOVERY_SECONDS:.0f} s after the last fault, still waiting for: {missing}")
        if missing == "a new write":
            _write(cluster, written)
        cluster.time.run_until(cluster.time.now + 0.1)


def _unmet_recovery_condition(cluster: Cluster, agreed: int) -> str:
    leader = cluster.leader()
    if leader is None or leader.node is None:
        return "a leader"
    for name in leader.node.membership.addresses:
        host = cluster.hosts.get(name)
        if host is None or host.node is None:
            return f"the process on {name}"
        if host.machine.index < agreed:
            return f"{name}, at entry {host.machine.index} of {agreed},"
    if leader.node.membership.learners:
        return f"the vote of {leader.node.membership.learners[0][0]}"
    if leader.node.membership.feature_level < NEWEST_LEVEL:
        return "the newest feature level"
    return ""


def _write(cluster: Cluster, written: list[int]) -> None:
    leader = cluster.leader()
    if leader is None or leader.node is None:
        return

    def on_done(ticket: Ticket | None) -> None:
        if ticket is not None and ticket.index is not None:
            written.append(ticket.index)

    command = Put("peace", f"peace-{cluster.next_event()}")
    cluster.submit(leader, lambda node: node.propose(encode(command), node.term), on_done)


def _check_all_equal(cluster: Cluster) -> None:
    """Check that every member has applied all entries and that no request is pending."""
    leader, agreed = cluster.leader(), len(cluster.checks.agreed)
    if leader is None or leader.node is None:
        raise Violation("the leader was lost after the faults had ended")
    for name in leader.node.membership.addresses:
        if cluster.hosts[name].machine.index != agreed:
            raise Violation(f"{name} stays at entry {cluster.hosts[name].machine.index} of {agreed}")
    if waiting := cluster.hosts_with_pending_requests():
        raise Violation(f"requests are still pending on {', '.join(waiting)}")


def _check_all_bounded(cluster: Cluster) -> None:
    """Check that each member's in-memory state is bounded, regardless of the length of the run."""
    settings = cluster.settings
    for host, node in cluster.running():
        journal = node._journal
        since_snapshot = journal.last.index - journal.snapshot.index
        if len(journal) - 1 > since_snapshot + settings.kept_entries:
            raise Violation(f"{host.name} keeps {len(journal) - 1} entries, {since_snapshot} of them since its snapshot")
        if since_snapshot > settings.snapshot_entries + MAX_ENTRIES_BESIDE_A_SNAPSHOT:
            raise Violation(f"{host.name} has taken no snapshot for {since_snapshot} entries")
        if waiting := len(node._leader_term._waiting) + len(node._held):
            raise Violation(f"{host.name} holds on to {waiting} proposals and messages")

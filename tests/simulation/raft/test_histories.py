"""Randomized Raft simulation with fault injection: no acknowledged write is lost, and the cluster always recovers.

A failure prints its seed, the last events and a command to reproduce it.
"""

from __future__ import annotations

from collections import Counter

import pytest

from stackd.raft.node import Settings
from tests.simulation.raft import histories
from tests.simulation.raft.cluster import Cluster
from tests.simulation.raft.faults import FaultInjector

SEEDS = range(80)

fault_counts: Counter[str] = Counter()


@pytest.mark.parametrize("seed", SEEDS, ids=lambda seed: f"seed-{seed}")
def test_simulated_raft_cluster_loses_no_writes_and_recovers_from_faults(seed: int) -> None:
    fault_counts.update(histories.run(seed).counts)


def test_raft_simulation_exercised_every_kind_of_fault() -> None:
    """Check the fault counts of the seeds above, which must run first. A fault that never occurs tests nothing."""
    if not fault_counts:
        pytest.skip("no history was run")
    assert set(fault_counts) == set(FaultInjector(Cluster(0, 3, Settings())).kinds)


def test_raft_simulation_is_deterministic_for_a_seed() -> None:
    assert histories.run(7) == histories.run(7)

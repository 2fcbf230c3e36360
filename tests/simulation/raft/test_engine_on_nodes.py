"""Runs the engine's simulation on real Raft nodes instead of the consensus model."""

from __future__ import annotations

import pytest

from tests.support.raft.node_ensemble import NodeEnsemble
from tests.support.simulator import cluster, history
from tests.support.simulator.loop import run

CHANGES = 60
FAULTS = 12
GRAIN_SECONDS = 0.1
SEEDS = range(10)


@pytest.mark.parametrize("seed", SEEDS, ids=lambda seed: f"seed-{seed}")
def test_simulated_cluster_converges_on_the_real_raft_implementation(
    seed: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("CRITICAL")  # the injected faults produce many warnings
    ensembles: list[NodeEnsemble] = []

    def make(*arguments: object) -> NodeEnsemble:
        ensembles.append(NodeEnsemble(*arguments))  # type: ignore[arg-type]
        return ensembles[-1]

    monkeypatch.setattr(cluster, "Ensemble", make)
    outcome = run(history.simulate(seed, changes=CHANGES, faults=FAULTS), grain=GRAIN_SECONDS)
    assert outcome.changes >= CHANGES
    assert outcome.faults >= FAULTS
    (ensemble,) = ensembles
    assert ensemble.failures == []

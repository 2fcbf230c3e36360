"""Commits to one source while everything breaks: the cluster is the last one, and its history is true.

`make commits` plays longer ones; a failure names its seed: `python -m stackd.simulation.commits --seed 1 --count 1`.
"""

from __future__ import annotations

import pytest

from stackd.simulation.commits import KINDS, commit_history
from stackd.simulation.loop import run

SHORT = 60


@pytest.mark.parametrize("seed", [1, 2], ids=lambda seed: f"seed-{seed}")
def test_the_last_commit_is_what_runs_and_the_history_tells_the_truth_of_each(seed: int) -> None:
    counts = run(commit_history(seed, SHORT), grain=0.25)
    assert all(counts[kind] for kind in ("good", "bad", "half-broken", "reverted")), counts
    assert sum(counts[kind] for kind in KINDS) == SHORT
    assert all(counts[kind] for kind in ("waits as a whole", "waits in part", "approved")), counts
    assert counts["faults"] >= SHORT // 5
    assert all(counts[f"result {result}"] for result in ("converged", "superseded")), counts


def test_commits_that_fail_give_way_and_the_last_one_runs_all_the_same() -> None:
    counts = run(commit_history(1, SHORT, reverts=True), grain=0.25)
    assert counts["gave way"], counts

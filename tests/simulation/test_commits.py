"""Commits to one source under fault injection: the last commit runs, and the revision history is correct.

`make commits` runs longer simulations. To reproduce a seed: `python -m tests.support.simulator.commits --seed 1 --count 1`.
"""

from __future__ import annotations

import pytest

from tests.support.simulator.commits import KINDS, simulate_commits
from tests.support.simulator.loop import run

SHORT = 60


@pytest.mark.parametrize("seed", [1, 2], ids=lambda seed: f"seed-{seed}")
def test_cluster_runs_the_last_git_commit_and_has_a_correct_deploy_history_under_faults(seed: int) -> None:
    counts = run(simulate_commits(seed, SHORT), grain=0.25)
    assert all(counts[kind] for kind in ("good", "bad", "half-broken", "reverted")), counts
    assert sum(counts[kind] for kind in KINDS) == SHORT
    assert all(counts[kind] for kind in ("fully awaiting approval", "partly awaiting approval", "approved")), counts
    assert counts["faults"] >= SHORT // 5
    assert all(counts[f"result {result}"] for result in ("converged", "superseded")), counts


@pytest.mark.parametrize("seed", [1, 2], ids=lambda seed: f"seed-{seed}")
def test_failed_commits_are_reverted_automatically_and_the_last_commit_runs(seed: int) -> None:
    counts = run(simulate_commits(seed, SHORT, reverts=True), grain=0.25)
    assert counts["reverted automatically"], counts


def test_commit_may_be_superseded_during_its_rollback() -> None:
    counts = run(simulate_commits(3112012, 200), grain=0.25)
    assert counts["result superseded"], counts

"""Simulation runs with canaries, in which a failed canary must replace no old task whatever faults occur."""

from __future__ import annotations

from collections import Counter

import pytest

from stackd.simulation.canaries import CanaryHistory
from stackd.simulation.history import simulate
from stackd.simulation.loop import run


@pytest.mark.parametrize("seeds", [range(1, 5), pytest.param(range(5, 150), marks=pytest.mark.long)])
def test_bad_release_never_gets_past_its_canary_under_faults(seeds):
    events = Counter()
    for seed in seeds:
        history = CanaryHistory(seed)
        run(history.run(), grain=0.25)
        events += history.events
    assert min(events["canary.failed"], events["canary.passed"]) >= len(seeds), events
    assert events["canary.skipped"] + events["canary.unjudged"] <= len(seeds), events


@pytest.mark.parametrize("seeds", [range(1, 3), pytest.param(range(3, 150), marks=pytest.mark.long)])
def test_random_histories_with_canaries_keep_all_invariants_and_converge(seeds):
    counts = Counter()
    for seed in seeds:
        counts += run(simulate(seed, canaries=True), grain=0.5).counts
    assert counts["event", "canary.failed"] + counts["event", "canary.unjudged"]

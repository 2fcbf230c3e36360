"""Simulation runs with canaries, in which a failed canary must replace no old task whatever faults occur."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.support.simulator.canaries import CanaryHistory
from tests.support.simulator.history import simulate
from tests.support.simulator.loop import run


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seeds", [range(1, 5), pytest.param(range(5, 150), marks=pytest.mark.long)])
def test_bad_release_never_gets_past_its_canary_under_faults(seeds):
    events = Counter()
    for seed in seeds:
        history = CanaryHistory(seed)
        run(history.run(), grain=0.25)
        events += history.events
    assert events["canary.passed"], events
    assert events["canary.failed"] > events["canary.skipped"] + events["canary.unjudged"], events


@pytest.mark.long
@pytest.mark.timeout(900)
def test_random_histories_with_canaries_keep_all_invariants_and_converge():
    counts = Counter()
    for seed in range(1, 100):
        counts += run(simulate(seed, canaries=True), grain=0.5).counts
    assert counts["event", "canary.failed"] + counts["event", "canary.unjudged"]

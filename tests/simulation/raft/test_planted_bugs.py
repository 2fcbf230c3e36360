"""Tests that the Raft simulation detects each deliberately injected bug within a limited number of seeds."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.simulation.raft import histories, planted_bugs

SEEDS = 100
"""Maximum seeds per bug. Most bugs are found within five seeds; a stale read takes twenty or more."""


@pytest.mark.parametrize("plant", planted_bugs.BUGS, ids=lambda plant: plant.__name__)
@pytest.mark.long
def test_raft_simulation_detects_each_injected_bug(
    plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("CRITICAL")  # a buggy member logs many errors
    plant(monkeypatch)
    with pytest.raises(histories.HistoryFailed):
        run_all(planted_bugs.SHOWN_BY.get(plant, ""))


def run_all(favourite: str) -> None:
    for seed in range(SEEDS):
        histories.run(seed, favourite)

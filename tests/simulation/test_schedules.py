"""Simulated schedules: each scheduled time starts at most one run, whatever happens to leaders, clocks and nodes."""

from __future__ import annotations

from typing import Any

import pytest

from stackd.engine.admit.commands.services import runs
from tests.support.simulator.cluster import Violation
from tests.support.simulator.loop import run
from tests.support.simulator.schedules import simulate_schedules


@pytest.mark.parametrize("seed", [1, 2, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 101))])
def test_each_scheduled_time_starts_at_most_one_run_during_faults(seed: int) -> None:
    assert run(simulate_schedules(seed), grain=1.0) > 0


def test_simulation_fails_if_a_jobs_scheduled_time_is_not_recorded_as_handled(monkeypatch: pytest.MonkeyPatch) -> None:
    put_runs = runs.put_runs

    def forgetful(draft: Any, service: Any, **fields: Any) -> Any:
        return service if "served_until" in fields and not service.runs.last else put_runs(draft, service, **fields)

    monkeypatch.setattr(runs, "put_runs", forgetful)
    with pytest.raises((ExceptionGroup, Violation)) as caught:
        run(simulate_schedules(1), grain=1.0)
    assert "started a second run for the scheduled time" in repr(caught.value)

"""Simulated outages: health is never overstated, and every lasting problem is notified."""

from __future__ import annotations

import pytest

from stackd.manager.notify import topics
from tests.support.simulator import health
from tests.support.simulator.alerts import simulate_alerts
from tests.support.simulator.cluster import Violation
from tests.support.simulator.loop import run


@pytest.mark.parametrize("seed", [1, 2, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 41))])
def test_every_lasting_problem_and_every_recovery_is_notified(seed: int) -> None:
    assert run(simulate_alerts(seed), grain=1.0) > 0


def test_simulation_fails_if_one_kind_of_problem_is_never_notified(monkeypatch: pytest.MonkeyPatch) -> None:
    topics_of = topics.topics_of
    monkeypatch.setattr(topics, "topics_of", lambda view, found: topics_of(view, [one for one in found if one.kind != "node"]))
    with pytest.raises(ExceptionGroup) as caught:
        run(simulate_alerts(2), grain=1.0)
    assert caught.group_contains(Violation, match=r"the problem of host-\d was not notified")


def test_simulation_notices_a_healthy_service_that_lacks_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(health, "service_condition", lambda _view, _service: None)
    with pytest.raises(ExceptionGroup) as caught:
        run(simulate_alerts(2), grain=1.0)
    assert caught.group_contains(Violation, match="is reported as healthy, but lacks")

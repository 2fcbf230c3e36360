"""Debouncing of a node's health reports."""

from __future__ import annotations

from stackd.agent.node_health import LASTING_SECONDS, RELAPSE_SECONDS, REST_FIRST_SECONDS, REST_MAX_SECONDS, Fitness
from stackd.engine.state.values import NodeCondition

AWAY = NodeCondition(reason="no answer from its engine", unattended=True)


class Host:
    """A node whose health is probed once per second."""

    def __init__(self) -> None:
        self.fitness = Fitness()
        self.now = 100.0

    def passes(self, seconds: float, found: NodeCondition | None = None) -> None:
        for _ in range(round(seconds)):
            self.now += 1
            self.fitness.look(found, self.now)

    def until_well(self) -> float:
        """Probe successfully until the node reports recovery, and return the seconds that took."""
        began = self.now
        while self.fitness.trouble is not None:
            self.passes(1)
        return self.now - began - 1

    @property
    def is_lasting(self) -> bool:
        return self.fitness.trouble is not None and self.fitness.trouble.lasting


def test_short_docker_outage_is_reported_and_cleared_immediately() -> None:
    host = Host()
    host.passes(10)
    host.passes(1, AWAY)
    assert host.fitness.trouble == AWAY
    host.passes(LASTING_SECONDS - 2, AWAY)
    assert not host.is_lasting
    assert host.until_well() == 0


def test_lasting_outage_is_cleared_only_after_a_healthy_period() -> None:
    host = Host()
    host.passes(10)
    host.passes(LASTING_SECONDS, AWAY)
    assert host.is_lasting
    host.passes(1)
    assert host.is_lasting
    assert host.fitness.trouble.reason.startswith("recovering from: no answer from its engine")
    assert host.until_well() >= REST_FIRST_SECONDS - 1


def test_time_between_slow_health_probes_counts_towards_a_lasting_outage() -> None:
    fitness = Fitness()
    fitness.look(None, 100.0)
    fitness.look(AWAY, 106.0)
    fitness.look(AWAY, 110.0)
    assert not fitness.trouble.lasting
    fitness.look(AWAY, 100.0 + LASTING_SECONDS)
    assert fitness.trouble.lasting


def test_recovery_period_doubles_with_each_relapse() -> None:
    host = Host()
    rests = []
    for _ in range(8):
        host.passes(5)
        host.passes(3, AWAY)
        rests.append(host.until_well())
    assert rests[:4] == [0, REST_FIRST_SECONDS, 2 * REST_FIRST_SECONDS, 4 * REST_FIRST_SECONDS]
    assert rests[-1] == REST_MAX_SECONDS


def test_flapping_docker_engine_counts_as_a_lasting_outage() -> None:
    host = Host()
    host.passes(5)
    for _ in range(10):
        host.passes(3, AWAY)
        host.passes(2)
    assert host.is_lasting


def test_outage_long_after_the_previous_one_is_not_a_relapse() -> None:
    host = Host()
    host.passes(3, AWAY)
    host.passes(1 + RELAPSE_SECONDS)
    host.passes(3, AWAY)
    assert host.until_well() == 0

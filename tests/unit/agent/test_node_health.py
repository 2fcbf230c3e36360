"""Debouncing of a node's health reports."""

from __future__ import annotations

from stackd.agent.node_health import LASTING_SECONDS, RECOVERY_FIRST_SECONDS, RECOVERY_MAX_SECONDS, RELAPSE_SECONDS, NodeHealth
from stackd.engine.state.values import NodeCondition

AWAY = NodeCondition(reason="no answer from its engine", unattended=True)


class Host:
    """A node whose health is probed once per second."""

    def __init__(self) -> None:
        self.health = NodeHealth()
        self.now = 100.0

    def advance(self, seconds: float, found: NodeCondition | None = None) -> None:
        for _ in range(round(seconds)):
            self.now += 1
            self.health.record_probe(found, self.now)

    def seconds_until_recovery(self) -> float:
        """Probe successfully until the node reports recovery, and return the seconds that took."""
        began = self.now
        while self.health.condition is not None:
            self.advance(1)
        return self.now - began - 1

    @property
    def is_lasting(self) -> bool:
        return self.health.condition is not None and self.health.condition.lasting


def test_short_docker_outage_is_reported_and_cleared_immediately() -> None:
    host = Host()
    host.advance(10)
    host.advance(1, AWAY)
    assert host.health.condition == AWAY
    host.advance(LASTING_SECONDS - 2, AWAY)
    assert not host.is_lasting
    assert host.seconds_until_recovery() == 0


def test_node_reports_recovery_from_a_long_outage_only_after_staying_healthy_for_a_while() -> None:
    host = Host()
    host.advance(10)
    host.advance(LASTING_SECONDS, AWAY)
    assert host.is_lasting
    host.advance(1)
    assert host.is_lasting
    assert host.health.condition.reason.startswith("recovering from: no answer from its engine")
    assert host.seconds_until_recovery() >= RECOVERY_FIRST_SECONDS - 1


def test_time_between_slow_health_probes_counts_towards_a_lasting_outage() -> None:
    health = NodeHealth()
    health.record_probe(None, 100.0)
    health.record_probe(AWAY, 106.0)
    health.record_probe(AWAY, 110.0)
    assert not health.condition.lasting
    health.record_probe(AWAY, 100.0 + LASTING_SECONDS)
    assert health.condition.lasting


def test_time_that_a_node_must_stay_healthy_doubles_with_each_repeated_outage() -> None:
    host = Host()
    rests = []
    for _ in range(8):
        host.advance(5)
        host.advance(3, AWAY)
        rests.append(host.seconds_until_recovery())
    assert rests[:4] == [0, RECOVERY_FIRST_SECONDS, 2 * RECOVERY_FIRST_SECONDS, 4 * RECOVERY_FIRST_SECONDS]
    assert rests[-1] == RECOVERY_MAX_SECONDS


def test_flapping_docker_engine_counts_as_a_lasting_outage() -> None:
    host = Host()
    host.advance(5)
    for _ in range(10):
        host.advance(3, AWAY)
        host.advance(2)
    assert host.is_lasting


def test_outage_long_after_the_previous_one_does_not_lengthen_the_wait_for_recovery() -> None:
    host = Host()
    host.advance(3, AWAY)
    host.advance(1 + RELAPSE_SECONDS)
    host.advance(3, AWAY)
    assert host.seconds_until_recovery() == 0

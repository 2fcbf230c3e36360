"""What a node says of its troubles, and when."""

from __future__ import annotations

from stackd.agent.node_health import LASTING_SECONDS, RELAPSE_SECONDS, REST_FIRST_SECONDS, REST_MAX_SECONDS, Fitness
from stackd.engine.state.values import NodeTrouble

AWAY = NodeTrouble(reason="no answer from its engine", unattended=True)


class Host:
    """A node that is looked at every second."""

    def __init__(self) -> None:
        self.fitness = Fitness()
        self.now = 100.0

    def passes(self, seconds: float, found: NodeTrouble | None = None) -> None:
        for _ in range(round(seconds)):
            self.now += 1
            self.fitness.look(found, self.now)

    def until_well(self) -> float:
        """For how long it has to be well before it says so."""
        began = self.now
        while self.fitness.trouble is not None:
            self.passes(1)
        return self.now - began - 1

    @property
    def is_lasting(self) -> bool:
        return self.fitness.trouble is not None and self.fitness.trouble.lasting


def test_a_restart_of_the_engine_is_told_at_once_and_over_at_once() -> None:
    host = Host()
    host.passes(10)
    host.passes(1, AWAY)
    assert host.fitness.trouble == AWAY
    host.passes(LASTING_SECONDS - 2, AWAY)
    assert not host.is_lasting
    assert host.until_well() == 0


def test_what_lasts_is_told_and_then_it_has_to_be_well_for_a_while() -> None:
    host = Host()
    host.passes(10)
    host.passes(LASTING_SECONDS, AWAY)
    assert host.is_lasting
    host.passes(1)
    assert host.is_lasting
    assert host.fitness.trouble.reason.startswith("no answer from its engine until a moment ago")
    assert host.until_well() >= REST_FIRST_SECONDS - 1


def test_time_between_two_looks_counts_although_a_dead_engine_takes_long_to_ask() -> None:
    fitness = Fitness()
    fitness.look(None, 100.0)
    fitness.look(AWAY, 106.0)
    fitness.look(AWAY, 110.0)
    assert not fitness.trouble.lasting
    fitness.look(AWAY, 100.0 + LASTING_SECONDS)
    assert fitness.trouble.lasting


def test_an_engine_that_comes_and_goes_is_waited_for_longer_each_time() -> None:
    host = Host()
    rests = []
    for _ in range(8):
        host.passes(5)
        host.passes(3, AWAY)
        rests.append(host.until_well())
    assert rests[:4] == [0, REST_FIRST_SECONDS, 2 * REST_FIRST_SECONDS, 4 * REST_FIRST_SECONDS]
    assert rests[-1] == REST_MAX_SECONDS


def test_an_engine_that_never_stays_is_given_up() -> None:
    host = Host()
    host.passes(5)
    for _ in range(10):
        host.passes(3, AWAY)
        host.passes(2)
    assert host.is_lasting


def test_troubles_long_ago_are_forgotten() -> None:
    host = Host()
    host.passes(3, AWAY)
    host.passes(1 + RELAPSE_SECONDS)
    host.passes(3, AWAY)
    assert host.until_well() == 0

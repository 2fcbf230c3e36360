"""Size probes find the largest packet that a path carries, at little cost and without false alarms."""

import random

import pytest

from stackd.engine.state.values import NarrowSender
from stackd.engine.state.values.tunnel_stage import TunnelStage
from stackd.net.probes.paths import ProbePeers
from stackd.net.probes.sizes import ATTEMPT_INTERVAL_ROUNDS, FAILED_ATTEMPTS, SizeTracker


class Link:
    """Two nodes. The way from `a` to `b` loses the probes above `limit`, and both lose a share of all."""

    def __init__(self, limit=9000, loss=0.0):
        self.limit = limit
        self.full_size = 1500
        self.large_probes = 0
        self.ends = {"a": SizeTracker("a"), "b": SizeTracker("b")}
        self._loss = loss
        self._rng = random.Random(1)
        self._on_the_way = {"a": [], "b": []}

    def run(self, rounds):
        """Return the narrow senders that `b` reports afterwards."""
        for here, there in ["ab", "ba"] * rounds:
            self.ends[here].record_round([there], self._on_the_way[here])
            sent = list(self.ends[here].probes_for(there, lambda _: self.full_size))
            self.large_probes += sum(bool(probe.size) for probe in sent)
            fitting = [probe for probe in sent if here == "b" or probe.size <= self.limit]
            self._on_the_way[there] = [probe for probe in fitting if self._rng.random() >= self._loss]
        return self.ends["b"].narrow


@pytest.mark.parametrize(("limit", "passing"), [(1400, 1400), (1499, 1492), (1000, 1000), (900, 0)])
def test_narrow_direction_is_reported_with_the_largest_size_that_passes(limit, passing):
    link = Link(limit)
    assert link.run(FAILED_ATTEMPTS + 3) == (NarrowSender(host="a", sent_bytes=1500, passing_bytes=passing),)
    assert link.ends["a"].narrow == ()


def test_report_follows_the_path_and_the_setting():
    link = Link()
    assert link.run(20) == ()
    for limit in (1400, 1280):
        link.limit = limit
        assert link.run(FAILED_ATTEMPTS * ATTEMPT_INTERVAL_ROUNDS + 10)[0].passing_bytes == limit
    link.full_size = 1280
    assert link.run(ATTEMPT_INTERVAL_ROUNDS + 1) == ()
    link.full_size = 1500
    assert link.run(20) != ()
    link.limit = 1500
    assert link.run(ATTEMPT_INTERVAL_ROUNDS + 1) == ()


def test_ordinary_loss_is_no_narrow_path():
    link = Link(loss=0.2)
    assert not any(link.run(1) for _ in range(2000))


def test_working_path_costs_one_large_probe_in_several_rounds_and_a_silent_peer_none():
    link = Link()
    link.run(10)
    link.large_probes = 0
    link.run(10 * ATTEMPT_INTERVAL_ROUNDS)
    assert link.large_probes == 2 * 10
    alone = SizeTracker("a")
    assert [probe.size for probe in alone.probes_for("b", lambda _: 1500)] == [0]


def test_probes_are_as_large_as_the_packets_of_tasks():
    plain = ProbePeers(here="192.0.2.1")
    tunnelled = ProbePeers(here="192.0.2.1", tunnel_stage=TunnelStage.ON)
    assert [plain.packet_bytes("overlay", 1500), plain.packet_bytes("encrypted", 1500)] == [1450, 1350]
    assert tunnelled.packet_bytes("overlay", 1500) == 1370

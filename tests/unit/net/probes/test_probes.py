"""Tests of the choice of peers for probes, and of when a peer counts as silent."""

from __future__ import annotations

from itertools import count, islice

import pytest

from stackd.base.time import SECOND
from stackd.manager.dispatcher.dispatcher import GRACE_HEARTBEATS, HEARTBEAT
from stackd.net.probes.paths import MAX_PEERS, ProbePeers, choose_peers
from stackd.net.probes.tracker import FLAPPING_ROUNDS, ROUND_SECONDS, SILENT_ROUNDS, STEADY_ROUNDS, PathTracker


@pytest.mark.parametrize("size", [1, 2, 33, 34, 100])
def test_peers_are_mutual_and_limited_in_number(size: int) -> None:
    hosts = sorted(f"10.0.0.{number}" for number in range(size))
    peers = {host: choose_peers(host, hosts).hosts for host in hosts}
    assert {len(own) for own in peers.values()} == {min(size - 1, MAX_PEERS)}
    assert all(host in peers[other] for host in hosts for other in peers[host])


def test_node_outside_of_the_ring_has_no_peers() -> None:
    assert choose_peers("", ["10.0.0.1"]) == choose_peers("10.0.0.2", ["10.0.0.1"]) == ProbePeers()


def test_peer_is_silent_after_many_rounds_without_a_probe_and_until_the_next_one() -> None:
    tracker = PathTracker("overlay")
    for _ in range(SILENT_ROUNDS - 1):
        tracker.record_round("ab", heard="a")
        assert tracker.report is None
    tracker.record_round("abc", heard="a")
    assert tracker.report.silent == ("b",)
    tracker.record_round("abc", heard="b")
    assert tracker.report.silent == ()


def test_crashed_node_is_down_before_it_counts_as_silent_and_a_block_is_found_within_30_seconds() -> None:
    assert GRACE_HEARTBEATS * HEARTBEAT / SECOND < (SILENT_ROUNDS - 1) * ROUND_SECONDS
    assert (SILENT_ROUNDS + 1) * ROUND_SECONDS < 30


def silence_after_outages(*, restarts: bool = False, pause: int = 5) -> list[int]:
    """Return for how many rounds a peer is still reported after each of two outages, which are `pause` rounds apart."""
    tracker = PathTracker("overlay")
    its_rounds = count()
    lingering = []
    for arrives, rounds in ((True, 3), (False, 12), (True, pause), (False, 12), (True, 30)):
        reported = 0
        if restarts:
            its_rounds = count()
        for its_round in islice(its_rounds, rounds):
            tracker.record_round("a", "a" * arrives, {"a": its_round} if arrives else {})
            reported += bool(tracker.report and tracker.report.silent)
        lingering.append(reported)
    return [lingering[2], lingering[4]]


def test_only_a_flapping_path_must_stay_open_for_a_while_before_it_counts() -> None:
    assert silence_after_outages() == [0, STEADY_ROUNDS]
    assert silence_after_outages(pause=FLAPPING_ROUNDS) == [0, 0]
    assert silence_after_outages(restarts=True) == [0, 0]


def test_flapping_path_is_reported_as_recovering_only_while_its_probes_arrive() -> None:
    tracker = PathTracker("overlay")
    recovering = []
    outage = [False] * SILENT_ROUNDS
    for number, arrives in enumerate([True, *outage, True, *outage, True, *outage]):
        arrived = {"peer": number} if arrives else {}
        tracker.record_round(["peer"], arrived, arrived)
        recovering.append(tracker.report is not None and tracker.report.recovering == ("peer",))
    assert recovering == [False] * (2 * SILENT_ROUNDS + 2) + [True] * SILENT_ROUNDS + [False]

"""A short version of `make bench NAME=updates`: tasks are replaced under requests by DNS name and published port."""

from __future__ import annotations

from benchmarks.suites.updates import UpdateScenario, update_under_load
from tests.support.hosts.node import RunningNode


def test_no_request_by_dns_name_fails_during_a_rolling_update(process_node: RunningNode) -> None:
    for kind in (UpdateScenario("start-first", "new", "abrupt"), UpdateScenario("stop-first", "kept", "graceful")):
        assert update_under_load(process_node, kind, requests=400).failed == ()

"""The short form of `make bench NAME=updates`: tasks are replaced while others ask for them by name and at their port."""

from __future__ import annotations

from benchmarks.suites.updates import Kind, update_under_load
from tests.support.hosts.node import RunningNode


def test_no_request_fails_by_name_either_while_a_service_is_updated(process_node: RunningNode) -> None:
    for kind in (Kind("start-first", "new", "abrupt"), Kind("stop-first", "kept", "graceful")):
        assert update_under_load(process_node, kind, requests=400).failed == ()

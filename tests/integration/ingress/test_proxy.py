"""The ingress proxy with real clients: curl, gRPC and a WebSocket."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.fakes.ingress_namespace import run_scenario

pytestmark = pytest.mark.needs("root", "net", "haproxy")


def test_ingress_proxy_keeps_serving_through_route_changes_daemon_restarts_and_crashes(tmp_path: Path) -> None:
    found = run_scenario(Path(__file__).with_name("proxy_scenario.py"), tmp_path)
    first, second, third = (f"127.0.1.{number}" for number in (1, 2, 3))
    assert found["paths"] == [first, second, second, first, third, "No service h"], "the longest path wins"
    assert found["odd"] == [second, second], "HAProxy's syntax in a path is text, and failing routes stop no others"
    assert found["warning"].startswith("'bad.test/a\\nb' of ")
    assert found["odd_removed"] == ["", False]
    assert found["kept"] == {"are_reused": True, "closed_by": ["proxy"]}, "a task that closes first may lose a request"
    assert (found["call"], found["stream"]) == ("hi", 5)
    assert (found["after_change"], found["finishes"]) == (third, first), "a request goes on with the task that it has"
    assert found["websocket"] == "still there"
    assert found["without_us"] == third
    assert found["found_again"]
    assert found["removed"] == ""

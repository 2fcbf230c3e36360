"""After the leader has died, a user who is limited to one stack explains its trouble, and sees nothing of another stack."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from tests.integration.cluster.ingress_support import run_cli
from tests.integration.cluster.last_night_support import SPIKE_BYTES, LastNight, after_a_bad_night, post

pytestmark = [pytest.mark.needs("root", "net", "haproxy"), pytest.mark.long, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def last_night(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LastNight]:
    with after_a_bad_night(tmp_path_factory.mktemp("ann")) as night:
        yield night


def test_limited_user_finds_the_slow_request_and_the_502(last_night: LastNight) -> None:
    slow, missing = last_night.requests("--slower", "1200ms")[-2:]
    assert (slow["path"], slow["status"], slow["task"], slow["release"]) == ("/slow", 200, "shop_web.1", 1)
    assert slow["client"].endswith(".0/24")
    assert f"entry node {last_night.dead.name} are missing" in missing["warning"]

    failed = last_night.requests("web", "--status", "502", "--since", "1h")[0]
    assert (failed["path"], failed["task"], failed["node"]) == ("/drop", "shop_web.1", last_night.entry.name)
    assert failed["reason"] == "the task closed the connection without a valid answer"


def test_limited_user_finds_the_memory_spike_and_why_names_all_three(last_night: LastNight) -> None:
    (service,) = json.loads(last_night.ann("stats", "--since", "1h", "-o", "json"))["services"]
    assert service["service"] == "shop_web"
    assert service["summary"]["task_memory_peak_bytes"] > SPIKE_BYTES

    moment = json.loads(last_night.ann("why", "shop_web", "--at", "1m", "-o", "json"))
    assert "/drop" in [request["path"] for request in moment["failed_requests"]["items"]]
    assert "/slow" in [request["path"] for request in moment["slow_requests"]["items"]]
    assert moment["services"][0]["summary"]["task_memory_peak_bytes"] > SPIKE_BYTES


@pytest.mark.parametrize("command", ["logs --requests", "stats --since 1h", "why --at 1m"])
def test_limited_user_sees_nothing_of_the_other_stack(last_night: LastNight, command: str) -> None:
    own, foreign = (["shop"], ["blog"]) if command.startswith("why") else ([], [])
    assert "blog" in run_cli(last_night.other, *command.split(), *foreign, "-o", "json"), "an admin does"
    for output in ("table", "json"):
        shown = last_night.ann(*command.split(), *own, "-o", output)
        assert [word for word in ("shop", "blog", "secret") if word in shown] == ["shop"]
    for name in ("blog", "blog_web"):
        refused = last_night.other.cli(*command.split(), name, "--context", str(last_night.context))
        assert (refused.code != 0, refused.out) == (True, "")


def test_request_that_the_dead_leaders_proxy_served_is_found_once_its_daemon_is_back(last_night: LastNight) -> None:
    dead = last_night.dead
    assert post(last_night.other, dead, "shop", "/drop") == "502"
    dead.start()
    try:
        last_night.cluster.eventually(
            lambda: dead.name in [request.get("node") for request in last_night.requests("--status", "502")], "it is found"
        )
    finally:
        dead.kill()  # as the other tests expect it

"""Tests of `stackd stats --since` and `stackd why --at`."""

import json

import pytest
from msgspec.structs import replace

from stackd.api.control.requests import REQUESTS, FoundRequests, RequestView, UnreadNode
from stackd.api.control.usage_history import (
    USAGE_HISTORY,
    EventMark,
    MissingNode,
    ReleaseMark,
    RoutePoint,
    RouteSeries,
    ServicePoint,
    ServiceSeries,
    UsageHistory,
)
from stackd.cli.render.humanize import parse_instant


def at(clock):
    return f"2026-05-01T{clock}:00.000Z"


def usage(clock, mebibytes, restarts=0):
    memory = {"memory_bytes": 50 << 20, "task_memory_peak_bytes": mebibytes << 20}
    return ServicePoint(at=at(clock), cpu_percent=2.0, task_cpu_peak_percent=90.0, restarts=restarts, **memory)


TRAFFIC = RoutePoint(at=at("03:01"), requests=40, client_errors=0, errors=1, slow=1, p50_ms=5, p95_ms=None)
POINTS = (usage("03:00", 50), usage("03:01", 400, 1))
NIGHT = UsageHistory(
    since=at("02:40"),
    until=at("03:20"),
    step_seconds=60,
    services=(ServiceSeries(stack="old", service="old_api", summary=usage("02:40", 400, 1), points=POINTS),),
    routes=(RouteSeries(stack="old", service="old_api", route="api.test", summary=TRAFFIC, points=(TRAFFIC,)),),
    releases=(
        ReleaseMark(at=at("02:58"), stack="old", number=7, label="abc", subject="Cache\x1b", author="", state="converged"),
    ),
    events=(EventMark(at=at("03:01"), stack="old", kind="task.oom", subject="old_api.1", message="killed", is_failure=True),),
    missing=(MissingNode(node="host2", reason="it is not connected"),),
)
FAILED = replace(
    RequestView(**dict.fromkeys(RequestView.__struct_fields__, "") | dict.fromkeys(("release", "total_ms", "sent_bytes"), 7)),
    at=at("03:01"),
    method="GET",
    host="api.test",
    path=None,
    status=502,
    wait_ms=1500,
    task="old_api.1",
)


@pytest.fixture
def night(stackd):
    unread = (UnreadNode(node="host2", reason="it is down"),)
    stackd.control.handlers[USAGE_HISTORY] = lambda _: NIGHT
    stackd.control.handlers[REQUESTS] = lambda _: FoundRequests(items=(FAILED,), unread_nodes=unread)
    return stackd


def words(text):
    return [" ".join(line.split()) for line in text.splitlines()]


def test_stats_show_a_removed_service_step_by_step_and_name_missing_nodes(night):
    done = night("stats", "old_api", "--since", "12h")
    assert {"old_api 2.0% 90.0% 50 MiB 400 MiB 1", "2026-05-01 03:01 api.test 40 0 1 1 <=5ms >10s"} <= set(words(done.out))
    assert (done.code, done.err) == (0, "warning: the history of node host2 is incomplete: it is not connected\n")
    document = json.loads(night("stats", "--since", "12h", "-o", "json").out)
    assert (document["kind"], document["missing"][0]["node"]) == ("UsageHistory", "host2")


@pytest.mark.parametrize("command", ["stats nobody --since 1h", "why nobody --at 1h"])
def test_a_name_without_a_history_is_an_error_that_names_the_missing_nodes(night, command):
    done = night(*command.split())
    assert (done.code, "service.unknown" in done.err, "host2" in done.err) == (1, True, True)


@pytest.mark.parametrize("options", ["--until 1h", "--since 1h --watch", "--since 1h --until 2h"])
def test_stats_refuse_options_that_they_would_ignore(night, options):
    assert night("stats", *options.split()).code == night("stats", "--no-such-option").code


def test_why_prints_one_json_document(night):
    moment = json.loads(night("why", "old_api", "--at", "1h", "-o", "json").out)
    assert (moment["kind"], moment["failed_requests"]["items"][0]["status"], len(moment["summary"])) == ("Moment", 502, 5)


def test_why_sums_up_the_time_around_a_moment(night):
    done = night("why", "old_api", "--at", "2026-05-01T05:00:00+02:00")
    lines = words(done.out)
    assert "\x1b" not in done.out
    assert lines[0] == "old_api from 2026-05-01 02:40 to 2026-05-01 03:20 UTC:"
    assert lines[1].startswith("Release 7 of old (abc, ")
    assert lines[2:6] == [
        "task.oom: 1 time, last for old_api.1 at 03:01: killed",
        "old_api restarted 1 time.",
        "A task of old_api reached 400 MiB at 03:01; the low was 50 MiB.",
        "Of 40 requests for api.test, 1 got a 5xx and 1 took over a second, most at 03:01.",
    ]
    assert lines.count("2026-05-01 03:01:00 502 1.5s old_api.1 7 - GET api.test/(hidden)") == 1
    assert lines[-2:] == [
        "warning: the history of node host2 is incomplete: it is not connected",
        "warning: the requests of the entry node host2 are missing: it is down",
    ]
    asked = next(request for method, request in night.control.calls if method is USAGE_HISTORY and request.marks)
    assert (asked.stack, asked.since, asked.until) == ("old", parse_instant(at("02:40")), parse_instant(at("03:20")))

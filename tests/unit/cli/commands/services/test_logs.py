"""Tests of the options that filter `stackd logs`."""

import json

import pytest

from stackd.api.control.logs import LogsRequest
from stackd.api.control.requests import REQUESTS, FoundRequests, RequestSearch, RequestView, UnreadNode
from stackd.base.time import DAY, SECOND
from tests.support.fakes.cli_runner import NOW


def test_log_filters_are_sent_to_the_manager(stackd):
    done = stackd("logs", "shop", "--since", "2d", "--until", "1d", "--grep", "oops", "-i")
    assert stackd.control.requests == [LogsRequest(name="shop", since_ns=NOW - 2 * DAY, until_ns=NOW - DAY, grep="(?i)oops")]
    assert done.code == 0


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("--grep", "a("), "missing )"),
        (("-i",), "requires --grep"),
        (("--since", "1h", "--until", "2h"), "earlier than"),
        (("--status", "5xx"), "--status requires --requests"),
        (("--slower", "0s"), "--slower requires --requests"),
        (("--requests", "--status", "x02"), "not an HTTP status"),
        (("--requests", "-f"), "cannot be combined with --follow"),
        (("--requests", "--tail", "5001"), "at most 5000"),
    ],
)
def test_invalid_log_filter_is_a_usage_error(stackd, options, message):
    done = stackd("logs", "shop", *options)
    assert (done.code, message in done.err, stackd.control.requests) == (64, True, [])


FAILED = RequestView(
    at="2030-01-31T03:00:09.120Z",
    node="node2",
    stack="shop",
    service="shop_web",
    route="shop.test",
    task="shop_web.2",
    task_id="t2",
    release=14,
    method="POST",
    host="shop.test",
    path=None,
    client="203.0.113.0/24",
    status=504,
    wait_ms=4200,
    total_ms=4200,
    sent_bytes=90,
    reason="the task didn't answer in time",
)


def test_requests_are_filtered_and_printed_with_what_is_missing(stackd):
    found = FoundRequests(items=(FAILED,), has_more=True, unread_nodes=(UnreadNode(node="node1", reason="it is down"),))
    stackd.control.handlers[REQUESTS] = lambda _: found

    done = stackd("logs", "shop", "blog", "--requests", "--status", "404,5xx", "--slower", "2s", "--since", "1d", "-n", "1")
    assert stackd.control.requests == [
        RequestSearch(
            names=("shop", "blog"),
            since_ns=NOW - DAY,
            statuses=((404, 404), (500, 599)),
            slower_ns=2 * SECOND,
            limit=1,
            checks_names=True,
        )
    ]
    assert " ".join(done.out.splitlines()[1].split()) == (
        "2030-01-31 03:00:09 504 4.2s shop_web.2 14 node2 203.0.113.0/24 POST shop.test/(hidden) the task didn't answer in time"
    )
    assert done.err.splitlines() == [
        "warning: the requests of the entry node node1 are missing: it is down",
        "warning: earlier requests match too; use `--until 2030-01-31T03:00:09.120Z`, or a larger `--tail`",
    ]
    first, *warnings = map(json.loads, stackd("logs", "--requests", "-o", "json").out.splitlines())
    assert (first["path"], [list(line) for line in warnings]) == (None, [["warning"], ["warning"]])


def test_cluster_that_keeps_no_requests_says_so(stackd):
    stackd.control.handlers[REQUESTS] = lambda _: FoundRequests(keeps="none")
    assert "`stackd cluster update --keep-requests`" in stackd("logs", "--requests").err

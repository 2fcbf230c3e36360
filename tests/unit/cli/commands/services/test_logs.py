"""Tests of the options that filter `stackd logs`."""

import pytest

from stackd.api.control.logs import LogsRequest
from stackd.base.time import DAY
from tests.support.fakes.cli_runner import NOW


def test_log_filters_are_sent_to_the_manager(stackd):
    done = stackd("logs", "shop", "--since", "2d", "--until", "1d", "--grep", "oops", "-i")
    assert stackd.control.requests == [LogsRequest(name="shop", since_ns=NOW - 2 * DAY, until_ns=NOW - DAY, grep="(?i)oops")]
    assert done.code == 0


@pytest.mark.parametrize(
    ("options", "message"),
    [(("--grep", "a("), "missing )"), (("-i",), "requires --grep"), (("--since", "1h", "--until", "2h"), "earlier than")],
)
def test_invalid_log_filter_is_a_usage_error(stackd, options, message):
    done = stackd("logs", "shop", *options)
    assert (done.code, message in done.err, stackd.control.requests) == (64, True, [])

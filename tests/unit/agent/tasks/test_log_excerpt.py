"""Tests of the selection of log lines for a failed task."""

from __future__ import annotations

import pytest

from stackd.agent.tasks.log_excerpt import OMITTED, TRACE_LENGTH, TRACE_LINES, failure_excerpt

SHUTDOWN = (
    "[7] [INFO] Worker exiting (pid: 7)",
    "[1] [INFO] Shutting down: Master",
    "[1] [INFO] Reason: Worker failed to boot.",
)


@pytest.mark.parametrize(
    "cause",
    [
        "KeyError: 'DATABASE_URL'",
        "Caused by: java.net.ConnectException: refused",
        "panic: nil map",
        "[1] FATAL:  bad permissions",
        "Incorrect Usage: flag provided but not defined: -prot",
        "unknown flag: --prot",
        "httpd: unrecognized option '--prot'",
        "httpd: invalid option -- 'z'",
    ],
)
def test_failure_excerpt_includes_the_error_logged_before_the_shutdown_messages(cause: str) -> None:
    assert failure_excerpt(["ValueError: handled long ago", cause, "    raise HaltServer(reason)", *SHUTDOWN]) == (
        cause,
        *SHUTDOWN,
    )
    assert failure_excerpt(["ValueError: handled long ago", "a", cause, "b"]) == ("a", cause, "b")


def test_failure_excerpt_is_the_last_log_lines_if_no_error_is_recognized() -> None:
    assert failure_excerpt(["GET /Error 404", *SHUTDOWN]) == SHUTDOWN


@pytest.mark.parametrize("error", ["KeyError: 'currency'", "shop.models.DoesNotExist: no such cart"])
def test_failure_excerpt_includes_a_python_traceback_without_its_caret_lines(error):
    trace = ("Traceback (most recent call last):", '  File "app.py", line 3, in <module>', "    price['currency']", error)
    log = ["booting", *trace[:3], "    ~~~~~^^^^^^^^^^^^", error, "noise", *SHUTDOWN]
    assert failure_excerpt(log) == (*trace, *SHUTDOWN)
    assert failure_excerpt(log[:-4]) == trace


@pytest.mark.parametrize(
    "trace",
    [
        ('Exception in thread "main" java.lang.IllegalStateException: no', "\tat a.B.c(B.java:3)", "\t... 4 more"),
        ("TypeError [ERR_INVALID_URL]: Invalid URL", "    at new URL (node:internal/url:1:2)"),
        ("panic: nil map", "", "goroutine 1 [running]:", "main.(*Shop).load(0x1)", "\t/src/main.go:8 +0x1d"),
    ],
)
def test_failure_excerpt_includes_the_stack_trace_after_the_error(trace):
    expected = tuple(line.expandtabs(4) for line in trace if line)
    assert failure_excerpt(["booting", *trace, "noise", *SHUTDOWN]) == (*expected, *SHUTDOWN)


@pytest.mark.parametrize("width", [5, 500])
def test_long_traceback_keeps_its_innermost_frames(width):
    frames = [f"  {number} {'x' * width}" for number in range(100)]
    header, omitted, *kept, error = failure_excerpt(["Traceback (most recent call last):", *frames, "KeyError: 1"])
    assert (header[:9], omitted, kept[-1][:4], error) == ("Traceback", OMITTED, "  99", "KeyError: 1")
    assert len(kept) <= TRACE_LINES
    assert sum(map(len, kept)) <= TRACE_LENGTH

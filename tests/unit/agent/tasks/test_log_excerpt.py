"""Tests of the selection of log lines for a failed task."""

from __future__ import annotations

import pytest

from stackd.agent.tasks.log_excerpt import failure_excerpt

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
    ],
)
def test_error_above_the_shutdown_messages_is_included(cause: str) -> None:
    assert failure_excerpt(["ValueError: handled long ago", cause, "    raise HaltServer(reason)", *SHUTDOWN]) == (
        cause,
        *SHUTDOWN,
    )
    assert failure_excerpt(["ValueError: handled long ago", "a", cause, "b"]) == ("a", cause, "b")


def test_log_without_a_recognized_error_gives_its_last_lines() -> None:
    assert failure_excerpt(["GET /Error 404", *SHUTDOWN]) == SHUTDOWN

"""Tests of waiting for a rollout across lost connections."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator

import pytest

from stackd.api.control.service import WATCH, ListRequest, Services
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.time import MINUTE, Duration
from stackd.cli.core import reconnect
from stackd.cli.core.errors import RolloutFailed
from stackd.cli.wait.progress import NullProgress
from stackd.cli.wait.rollout import wait_for
from stackd.cli.wait.verdict import RolloutExpectation
from tests.support.fakes.control_service import MemoryDaemon, MemoryStream, a_problem, a_service

EXPECTED = RolloutExpectation(services=("shop_web",))


class RestartingDaemon(MemoryDaemon):
    """A fake daemon whose first `failures` watch calls raise `error`."""

    def __init__(self, failures: int, error: StackdError) -> None:
        super().__init__()
        self.failures = failures
        self.error = error
        self.handlers[WATCH] = self.watch

    def watch(self, _request: ListRequest) -> list[Services]:
        self.failures -= 1
        if self.failures >= 0:
            raise self.error
        return [Services(items=(a_service(),))]


@pytest.fixture(autouse=True)
def _in_a_hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reconnect, "RETRY_SECONDS", 0.001)


def test_rollout_wait_survives_a_manager_restart() -> None:
    control = RestartingDaemon(3, Unavailable("manager.leader_lost", "the leader did not answer"))
    wait_for(control, NullProgress(), EXPECTED, Duration(MINUTE))
    assert control.failures == -1


def test_failed_rollout_error_includes_the_last_log_line_and_a_hint() -> None:
    control = MemoryDaemon()
    failed = a_service(converged=False, health="failed", message="shop_web.1 failed and is not restarted", problem=a_problem())
    control.pushed = ([failed],)
    with pytest.raises(RolloutFailed) as caught:
        wait_for(control, NullProgress(), EXPECTED, Duration(MINUTE))
    assert caught.value.message == 'shop_web.1 failed and is not restarted (its log ends with "no such table: carts")'
    assert caught.value.hint == "`stackd logs shop_web` shows its log"


def disconnect_after_idle() -> Iterator[Services]:
    """Yield one snapshot, stay silent for longer than the reconnect timeout, then lose the connection."""
    yield Services(items=(a_service(converged=False, health="progressing", updated=0),))
    time.sleep(2 * reconnect.RECONNECT_TIMEOUT_SECONDS)
    raise Unavailable("api.no_daemon", "no daemon answers")


def test_idle_time_before_a_disconnect_does_not_count_toward_the_reconnect_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reconnect, "RECONNECT_TIMEOUT_SECONDS", 0.2)
    control = MemoryDaemon()
    control.pushed = ([a_service()],)
    streams = [MemoryStream(disconnect_after_idle, threading.Event()), control.stream(WATCH, ListRequest())]
    monkeypatch.setattr(control, "stream", lambda _method, _request: streams.pop(0))
    wait_for(control, NullProgress(), EXPECTED, Duration(MINUTE))
    assert not streams


def test_rollout_wait_fails_if_the_daemon_stays_unreachable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reconnect, "RECONNECT_TIMEOUT_SECONDS", 0.01)
    with pytest.raises(Unavailable, match="no daemon answers"):
        wait_for(
            RestartingDaemon(10**6, Unavailable("api.no_daemon", "no daemon answers")),
            NullProgress(),
            EXPECTED,
            Duration(MINUTE),
        )


def test_rollout_wait_does_not_retry_a_refused_request() -> None:
    control = RestartingDaemon(3, Refused("api.access.denied", "ann may not"))
    with pytest.raises(Refused):
        wait_for(control, NullProgress(), EXPECTED, Duration(MINUTE))
    assert control.failures == 2

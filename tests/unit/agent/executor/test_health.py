"""Tests of the health check state machine, which follows Docker's rules."""

from __future__ import annotations

from stackd.agent.executor.health import HealthStatus, HealthTracker, ResolvedHealthCheck, resolve_health_check
from stackd.base.time import SECOND, Duration
from stackd.spec.stack import Healthcheck


def a_check(interval: float = 10, retries: int = 3, start_period: float = 0) -> ResolvedHealthCheck:
    return ResolvedHealthCheck(argv=("x",), interval=interval, timeout=1, retries=retries, start_period=start_period)


def test_health_check_uses_docker_defaults_for_unset_fields() -> None:
    check = resolve_health_check(Healthcheck(test=("CMD", "x")))
    assert check == ResolvedHealthCheck(argv=("x",), interval=30, timeout=30, retries=3, start_period=0)
    assert resolve_health_check(None) is None


def test_task_is_healthy_after_one_successful_check() -> None:
    tracker = HealthTracker(a_check(), started=0)
    assert tracker.record(False, 1) is HealthStatus.STARTING
    assert tracker.record(True, 2) is HealthStatus.HEALTHY


def test_health_checks_run_every_second_until_the_first_success_then_at_the_interval() -> None:
    tracker = HealthTracker(a_check(interval=10), started=0)
    assert tracker.next_delay_seconds == 1
    tracker.record(True, 1)
    assert tracker.next_delay_seconds == 10
    assert HealthTracker(a_check(interval=0.2), started=0).next_delay_seconds == 0.2


def test_health_check_failures_during_startup_count_once_per_interval() -> None:
    tracker = HealthTracker(a_check(interval=10, retries=3), started=0)
    states = [tracker.record(False, float(second)) for second in range(1, 31)]
    assert states[:29] == [HealthStatus.STARTING] * 29
    assert states[29] is HealthStatus.UNHEALTHY


def test_health_check_failures_during_the_start_period_are_ignored() -> None:
    tracker = HealthTracker(a_check(interval=10, retries=1, start_period=60), started=0)
    assert all(tracker.record(False, float(second)) is HealthStatus.STARTING for second in range(1, 60))
    assert tracker.record(False, 60) is HealthStatus.UNHEALTHY


def test_health_check_failures_count_after_the_first_success_even_in_the_start_period() -> None:
    tracker = HealthTracker(a_check(retries=2, start_period=600), started=0)
    tracker.record(True, 1)
    assert tracker.record(False, 11) is HealthStatus.HEALTHY
    assert tracker.record(True, 21) is HealthStatus.HEALTHY
    assert tracker.record(False, 31) is HealthStatus.HEALTHY
    assert tracker.record(False, 41) is HealthStatus.UNHEALTHY


def test_health_check_durations_are_converted_to_seconds() -> None:
    spec = Healthcheck(
        test=("CMD-SHELL", "x"), interval_ns=Duration(SECOND // 2), start_period_ns=Duration(3 * SECOND), retries=5
    )
    check = resolve_health_check(spec)
    assert check is not None
    assert (check.interval, check.start_period, check.retries) == (0.5, 3, 5)

"""Tests of determining a rollout's result from service snapshots."""

from __future__ import annotations

import pytest

from stackd.api.views import OutcomeView, RefusalView, ServiceView
from stackd.cli.wait.results import outcome, verdicts
from stackd.cli.wait.verdict import (
    RolloutExpectation,
    RolloutResult,
    latest_change,
    progress_lines,
    refusals_of,
    rollouts_of,
)
from tests.support.fakes.control_service import a_rollout, a_service, an_event

WEB = RolloutExpectation(services=("shop_web",))


def result_of(service: ServiceView, expectation: RolloutExpectation = WEB) -> RolloutResult:
    return outcome(verdicts([service], expectation))


def test_rollout_result_is_converged_for_a_converged_service() -> None:
    assert result_of(a_service()) is RolloutResult.CONVERGED


def test_rollout_result_is_waiting_for_a_service_that_does_not_exist_yet() -> None:
    assert outcome(verdicts([], WEB)) is RolloutResult.WAITING


def test_rollout_result_is_waiting_during_an_update() -> None:
    assert result_of(a_service(converged=False, rollout=a_rollout("updating"))) is RolloutResult.WAITING


@pytest.mark.parametrize("state", ["paused", "rollback_paused"])
def test_paused_rollout_counts_as_failed_even_if_tasks_run(state: str) -> None:
    assert result_of(a_service(rollout=a_rollout(state))) is RolloutResult.FAILED


def test_completed_rollback_counts_as_rolled_back_even_if_tasks_run() -> None:
    assert result_of(a_service(rollout=a_rollout("rollback_completed"))) is RolloutResult.ROLLED_BACK


def test_completed_rollback_ends_the_wait_even_if_the_old_spec_is_unhealthy() -> None:
    service = a_service(converged=False, running=1, rollout=a_rollout("rollback_completed"))
    assert result_of(service) is RolloutResult.ROLLED_BACK


def test_rollout_result_ignores_a_rollback_of_an_earlier_change() -> None:
    before = a_service(rollout=a_rollout("rollback_completed"))
    expectation = RolloutExpectation(services=("shop_web",), submissions={"shop_web": before.spec_version})
    assert result_of(before, expectation) is RolloutResult.CONVERGED


def test_rollout_result_detects_a_new_rollback_after_an_earlier_one() -> None:
    before = a_service(rollout=a_rollout("rollback_completed", started_at="2026-05-01T09:00:00.000Z"))
    expectation = RolloutExpectation(services=("shop_web",), earlier_rollouts=rollouts_of([before]))
    assert result_of(a_service(rollout=a_rollout("rollback_completed")), expectation) is RolloutResult.ROLLED_BACK


OURS = RolloutExpectation(services=("shop_web",), submissions={"shop_web": 5})


def test_rollout_is_superseded_by_a_newer_spec_version_or_a_removal() -> None:
    assert result_of(a_service(spec_version=5), OURS) is RolloutResult.CONVERGED
    assert result_of(a_service(spec_version=6), OURS) is RolloutResult.SUPERSEDED
    assert outcome(verdicts([], OURS)) is RolloutResult.SUPERSEDED


def test_rollback_to_an_older_spec_version_does_not_count_as_superseded() -> None:
    assert result_of(a_service(spec_version=3, rollout=a_rollout("rollback_completed")), OURS) is RolloutResult.ROLLED_BACK


@pytest.mark.parametrize(
    ("events", "words"),
    [
        ([("service.changed", "shop_web", "image: a -> b"), ("stack.changed", "shop", "9f3c: work")], "image: a -> b"),
        ([("service.changed", "shop_web", "image: a -> b"), ("stack.removed", "shop", "removed by hand")], "removed by hand"),
        ([("service.changed", "shop_web", "image: a -> b"), ("service.changed", "shop_db", "scaled")], "image: a -> b"),
    ],
)
def test_description_of_the_latest_service_change_names_the_user_and_what_changed(
    events: list[tuple[str, str, str]], words: str
) -> None:
    seen = [an_event(n, kind=kind, subject=subject, message=message) for n, (kind, subject, message) in enumerate(events)]
    assert latest_change("shop_web", seen) == f"by {seen[0].principal}: {words}"
    assert latest_change("blog_web", seen) == ""


def test_rollback_requested_by_the_user_counts_as_a_successful_rollout() -> None:
    expectation = RolloutExpectation(services=("shop_web",), submissions={"shop_web": a_service().spec_version})
    assert result_of(a_service(rollout=a_rollout("rollback_completed")), expectation) is RolloutResult.CONVERGED


def test_rollout_result_is_waiting_during_a_rollback() -> None:
    service = a_service(converged=False, rollout=a_rollout("rollback_started"))
    assert result_of(service) is RolloutResult.WAITING


def test_service_frozen_after_an_internal_error_fails_the_rollout_with_the_reason() -> None:
    (verdict,) = verdicts([a_service(frozen="division by zero")], WEB)
    assert (verdict.result, verdict.reason) == (
        RolloutResult.FAILED,
        "waiting for a new deployment after an internal error: division by zero",
    )


def test_service_with_failed_health_counts_as_failed_without_a_rollout() -> None:
    assert result_of(a_service(converged=False, health="failed", message="image not found")) is RolloutResult.FAILED


def test_rejected_task_fails_the_rollout_immediately() -> None:
    refused = RefusalView(reason="shop_web.1 rejected: no such image", at="2026-05-01T11:59:00.000Z")
    service = a_service(converged=False, health="degraded", refused=refused)
    (verdict,) = verdicts([service], WEB)
    assert (verdict.result, verdict.reason) == (RolloutResult.FAILED, "shop_web.1 rejected: no such image")


def test_rollout_result_ignores_a_task_rejection_from_before_the_command() -> None:
    refused = RefusalView(reason="shop_web.1 rejected: no such image", at="2026-05-01T11:59:00.000Z")
    before = a_service(converged=False, health="degraded", refused=refused)
    expectation = RolloutExpectation(services=("shop_web",), earlier_refusals=refusals_of([before]))
    assert result_of(before, expectation) is RolloutResult.WAITING
    again = a_service(converged=False, refused=RefusalView(reason="still none", at="2026-05-01T11:59:05.000Z"))
    assert result_of(again, expectation) is RolloutResult.FAILED


def test_rollout_waits_until_removed_services_are_gone() -> None:
    expectation = RolloutExpectation(services=(), gone=("shop_web",))
    assert result_of(a_service(), expectation) is RolloutResult.WAITING
    assert outcome(verdicts([], expectation)) is RolloutResult.CONVERGED


def test_overall_rollout_result_waits_for_all_services_and_takes_the_worst() -> None:
    both = RolloutExpectation(services=("shop_web", "shop_db"))
    paused = a_service(rollout=a_rollout("paused"))
    assert outcome(verdicts([paused, a_service("shop_db", converged=False)], both)) is RolloutResult.WAITING
    rolled_back = a_service("shop_db", rollout=a_rollout("rollback_completed"))
    assert outcome(verdicts([paused, rolled_back], both)) is RolloutResult.FAILED
    assert outcome(verdicts([a_service(), rolled_back], both)) is RolloutResult.ROLLED_BACK


def test_rollout_progress_has_one_aligned_line_per_service() -> None:
    services = [
        a_service(converged=False, updated=1, rollout=a_rollout("updating"), message="waiting for shop_web.2"),
        a_service("shop_database"),
    ]
    lines = progress_lines(verdicts(services, RolloutExpectation(services=("shop_web", "shop_database", "shop_new"))), services)
    assert list(lines.values()) == [
        "shop_web       [###-------] 1/3 up to date, 3 running  updating  waiting for shop_web.2",
        "shop_database  [##########] 3/3 up to date, 3 running  converged",
        "shop_new       not created yet",
    ]


def test_progress_bar_is_full_for_a_service_scaled_to_zero() -> None:
    service = a_service(replicas=0, running=0, updated=0)
    (line,) = progress_lines(verdicts([service], WEB), [service]).values()
    assert line == "shop_web  [##########] 0/0 up to date, 0 running  converged"


def test_progress_of_a_job_counts_completed_runs() -> None:
    job = a_service(converged=False, replicas=4, completed=1, running=2, iteration=1, message="1 of 4 runs have completed")
    (line,) = progress_lines(verdicts([job], WEB), [job]).values()
    assert line == "shop_web  [##--------] 1/4 completed, 2 running  1 of 4 runs have completed"


def test_service_fails_with_its_dependency_only_once_the_manager_says_so() -> None:
    def failed(dependency: str) -> OutcomeView:
        return OutcomeView(state="failed", cause="dependency", message=f"waits for {dependency}, which has failed")

    refused = RefusalView(reason="no such image", at="2026-05-01T11:59:00.000Z")
    services = [
        a_service(name="shop_web", converged=False, waits_for=("shop_migrate",), outcome=failed("shop_migrate")),
        a_service(name="shop_migrate", converged=False, waits_for=("shop_db",), outcome=failed("shop_db")),
        a_service(name="shop_db", converged=False, refused=refused),
        a_service(name="shop_worker", converged=False, waits_for=("shop_cache",)),
    ]
    found = verdicts(services, RolloutExpectation(services=tuple(one.name for one in services)))
    assert [(one.result, one.reason) for one in found[:2]] == [
        (RolloutResult.FAILED, "waits for shop_migrate, which has failed"),
        (RolloutResult.FAILED, "waits for shop_db, which has failed"),
    ]
    assert found[3].result is RolloutResult.WAITING

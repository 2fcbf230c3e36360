"""Tests of `x-stackd.run` for jobs that run on a schedule or by hand, and of the warning about swarm-cronjob's labels."""

from __future__ import annotations

import pytest

from stackd.base.time import HOUR
from stackd.spec.stack import RestartCondition
from stackd.spec.stack.run import RunSettings
from tests.support.builders.spec import a_service, load, problem_of, service_file

JOB = "deploy: {mode: replicated-job}\n"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("by-hand", RunSettings()),
        ("{schedule: by-hand, timeout: 1h}", RunSettings(timeout_ns=HOUR)),
        ("{schedule: 30 2 * * *, time_zone: Europe/Berlin}", RunSettings(schedule="30 2 * * *", time_zone="Europe/Berlin")),
        ("each-deploy", None),
    ],
)
def test_x_stackd_run_key_sets_the_schedule_and_settings_of_a_job(text: str, expected: RunSettings | None) -> None:
    assert a_service(f"{JOB}x-stackd: {{run: {text}}}").settings.run == expected


@pytest.mark.parametrize(
    ("keys", "condition"),
    [
        (f"{JOB}x-stackd: {{run: by-hand}}", RestartCondition.NONE),
        (f"{JOB}restart: on-failure\nx-stackd: {{run: by-hand}}", RestartCondition.ON_FAILURE),
        ("deploy: {mode: global-job, restart_policy: {max_attempts: 2}}\nx-stackd: {run: by-hand}", RestartCondition.ANY),
        (JOB, RestartCondition.ANY),
    ],
)
def test_scheduled_or_manual_job_is_retried_only_if_the_stack_file_sets_a_restart_policy(
    keys: str, condition: RestartCondition
) -> None:
    assert a_service(keys).task.restart.condition is condition


@pytest.mark.parametrize("when", ["on-change", "each-deploy"])
def test_job_that_deployments_start_can_have_a_timeout(when):
    settings = a_service(f"{JOB}x-stackd: {{run: {{schedule: {when}, timeout: 1h}}}}").settings
    assert (settings.run, settings.job_timeout_ns, settings.each_deploy) == (None, HOUR, when == "each-deploy")


def test_service_that_extends_a_scheduled_job_can_run_by_hand_instead() -> None:
    rest = "\n".join(["  reindex:", "    extends: web", "    x-stackd: {run: by-hand}"])
    text = service_file(f"{JOB}x-stackd: {{run: {{schedule: '@daily'}}}}") + rest
    assert [one.settings.run for one in load(text).spec.services] == [RunSettings(), RunSettings(schedule="@daily")]


@pytest.mark.parametrize(
    ("keys", "code", "advice"),
    [
        (f"{JOB}x-stackd: {{run: {{timeout: 1h}}}}", "spec.schedule.bad", "schedule: by-hand"),
        (f"{JOB}x-stackd: {{run: {{schedule: ''}}}}", "spec.schedule.bad", "schedule: by-hand"),
        (f"{JOB}x-stackd: {{run: {{schedule: 61 * * * *}}}}", "spec.schedule.bad", "0 to 59"),
        (f"{JOB}x-stackd: {{run: {{schedule: '@daily', time_zone: Europe/Berln}}}}", "spec.schedule.zone", "Europe/Berlin"),
        (f"{JOB}x-stackd: {{run: 30 2 * * *}}", "spec.type", "run: {schedule:"),
        ("x-stackd: {run: by-hand}", "spec.deploy.mode", "replicated-job"),
    ],
)
def test_invalid_job_run_settings_are_an_error_with_a_hint(keys: str, code: str, advice: str) -> None:
    problem = problem_of(service_file(keys))
    assert problem.code == code
    assert advice in (problem.hint or "")


def test_dependency_on_a_scheduled_or_manual_job_is_an_error() -> None:
    text = service_file(f"{JOB}x-stackd: {{run: by-hand}}") + "  api: {image: api, depends_on: [web]}"
    assert problem_of(text).code == "spec.dependency.triggered"


@pytest.mark.parametrize(
    ("written", "equivalent"),
    [
        ("30 2 * * *", "30 2 * * *"),
        ("0 */5 * * * ?", "*/5 * * * *"),
        ("@every 10m", "*/10 * * * *"),
        ("@midnight", "@daily"),
        ("*/10 * * * * *", "MINUTE HOUR DAY MONTH WEEKDAY"),
        ("@every 7m", "MINUTE HOUR DAY MONTH WEEKDAY"),
    ],
)
def test_swarm_cronjob_labels_cause_a_warning_that_shows_the_equivalent_stackd_setting(written: str, equivalent: str) -> None:
    labels = f"[swarm.cronjob.enable=true, 'swarm.cronjob.schedule={written}']"
    (warning,) = load(service_file(f"deploy: {{replicas: 0, labels: {labels}}}")).warnings
    assert warning.hint == (
        f'set deploy.mode: replicated-job, remove deploy.replicas, and add x-stackd: {{run: {{schedule: "{equivalent}"}}}}'
    )

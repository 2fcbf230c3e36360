"""Tests the files that only Compose could run and that name no dialect, and the newer parts of Compose's format."""

from __future__ import annotations

import json

import pytest

from stackd.base.errors import SpecErrors
from stackd.spec.files import DictFiles
from stackd.spec.load import load_stack
from stackd.spec.load_context import FileText, LoadContext
from stackd.spec.schema_check import editor_warnings
from stackd.spec.stack import RestartCondition, RestartPolicy
from stackd.spec.stack.filled_fields import without_gains


def load(text, files=None, *, file="compose.yaml", environment=None, overrides=(), **context):
    side_files = DictFiles({path: content.encode() for path, content in (files or {}).items()}, directory="/project")
    return load_stack(text.encode(), LoadContext(file, "shop", side_files, environment or {}, **context), overrides)


def app(settings):
    return f"services:\n  app: {{image: app, {settings}}}\n"


def service(settings, **options):
    return load(app(settings), **options).spec.services[0]


def errors(text, **options):
    with pytest.raises(SpecErrors) as caught:
        load(text, **options)
    return caught.value.problems


def variable(value):
    return f"environment: {{A: {json.dumps(value)}}}"


@pytest.mark.parametrize("value", ["{{ .Extension }}", "{{ created_year }}/{{ title }}", "a{{b", "{{.Server.Name}}"])
def test_another_programs_template_is_text_without_a_dialect_and_an_error_for_swarm(value):
    assert service(variable(value)).task.container.env == ("A=" + value.replace("{{", '{{"{{"}}'),)
    assert [error.code for error in errors(app(variable(value)), dialect="swarm")] == ["spec.template.bad"]


@pytest.mark.parametrize("value", ["{{.Task.Slot}}", '{{"a"}}', '{{ printf "%d" 1 }}', "{{/* note */}}"])
def test_template_that_swarm_expands_is_left_alone(value):
    assert service(variable(value)).task.container.env == (f"A={value}",)


@pytest.mark.parametrize("value", ["{{.Task.Slt}}", "{{.Tsk.Slot}}", "{{.node.hostname}}", "{{Task.Slot}}", '{{ secrt "a" }}'])
def test_misspelt_placeholder_is_an_error(value):
    assert [error.code for error in errors(app(variable(value)))] == ["spec.template.bad"]


@pytest.mark.parametrize(
    ("source", "options", "expected", "hazards"),
    [
        ("${PWD}/conf", {}, "/project/conf", []),
        ("${PWD}/conf", {"environment": {"PWD": "/home/me"}}, "/home/me/conf", []),
        ("${PWD:-}/conf", {}, "/conf", []),
        ("${PWD}/conf", {"dialect": "swarm"}, "/conf", ["PWD"]),
    ],
)
def test_unset_working_directory_is_the_project_folder(source, options, expected, hazards):
    loaded = load(app(f"volumes: ['{source}:/conf']"), **options)
    assert [mount.source for mount in loaded.spec.services[0].task.container.mounts] == [expected]
    assert [hazard.subject for hazard in loaded.hazards] == hazards


def test_health_check_with_a_test_can_be_disabled_without_a_warning():
    loaded = load(app("healthcheck: {test: [CMD, probe], disable: '${OFF:-true}'}"))
    assert loaded.spec.services[0].task.container.healthcheck.test == ("NONE",)
    assert loaded.warnings == ()


def test_dollar_sign_that_only_compose_accepts_names_the_dialect():
    assert "`dialect: compose`" in errors(app("command: 'echo $1'"))[0].hint
    assert "dialect" not in (errors(app("command: 'echo ${A'"))[0].hint or "")


def test_schema_accepts_a_long_variable_for_a_duration_or_a_size():
    name = "A_VARIABLE_WITH_A_NAME_OF_MORE_THAN_FORTY_LETTERS"
    text = app(f"stop_grace_period: '${{{name}:-60s}}', mem_limit: '${{{name}:-1g}}'")
    assert list(editor_warnings("stack", text.encode(), "compose.yaml")) == []


@pytest.mark.parametrize(
    ("options", "is_hazard"),
    [
        ({}, True),
        ({"dialect": "compose"}, True),
        ({"dialect": "swarm"}, False),
        ({"has_chosen_files": True}, False),
        ({"overrides": [FileText(b"services: {app: {user: u}}", "data.yaml")]}, False),
        ({"file": "monitoring.yaml"}, False),
    ],
)
def test_file_list_is_a_hazard_unless_its_files_are_merged_or_others_are_chosen(options, is_hazard):
    loaded = load(app("user: me"), {".env": "COMPOSE_FILE=compose.yaml:./data.yaml"}, **options)
    assert [hazard.subject for hazard in loaded.hazards] == ["COMPOSE_FILE"] * is_hazard
    assert loaded.warnings == ()


@pytest.mark.parametrize("undecided", ["compose.override.yaml", ""])
def test_file_list_does_not_ask_again_about_the_override_file(undecided):
    files = {".env": "COMPOSE_FILE=compose.yaml:compose.override.yaml"}
    loaded = load(app("user: me"), files, undecided_override=undecided)
    assert [hazard.subject for hazard in loaded.hazards] == [undecided] * bool(undecided)


@pytest.mark.parametrize(
    ("restart", "policy", "condition", "attempts"),
    [
        ("no", "delay: 3s", RestartCondition.NONE, 0),
        ("on-failure:3", "delay: 3s", RestartCondition.ON_FAILURE, 3),
        ("on-failure:3", "condition: on-failure", RestartCondition.ON_FAILURE, 3),
        ("on-failure:3", "max_attempts: 5", RestartCondition.ON_FAILURE, 5),
        ("on-failure:3", "condition: any", RestartCondition.ANY, 0),
        ("always", "delay: 3s", RestartCondition.ANY, 0),
    ],
)
def test_restart_completes_restart_policy_as_a_default_that_replaces_no_task(restart, policy, condition, attempts):
    settings = f"restart: '{restart}', deploy: {{restart_policy: {{{policy}}}}}"
    combined = service(settings, dialect="compose")
    assert (combined.task.restart.condition, combined.task.restart.max_attempts) == (condition, attempts)
    alone = service(f"deploy: {{restart_policy: {{{policy}}}}}", dialect="compose").task
    assert without_gains(combined.task, alone, combined.filled_fields) == alone
    assert service(settings).task.restart == alone.restart


@pytest.mark.parametrize(("written", "mask"), [("027", 0o27), ("'0o77'", 0o77), ("0", 0), ("null", None)])
def test_umask_is_read_in_octal(written, mask):
    assert service(f"umask: {written}").task.container.umask == mask


def test_umask_without_a_leading_zero_gets_a_warning_and_a_large_one_an_error():
    assert [warning.hint for warning in load(app("umask: 77")).warnings] == ["did you mean 077?"]
    assert [error.code for error in errors(app("umask: '01000'"))] == ["spec.value.form"]


@pytest.mark.parametrize(
    ("triggers", "run"),
    [
        ("{manual: true}", "by-hand"),
        ("{schedule: ['${AT:-0 3 * * *}']}", "{schedule: '0 3 * * *'}"),
        (
            "{schedule: [{cron: '0 3 * * *', timezone: Europe/Paris, concurrency: forbid, missed_fires: one}]}",
            "{schedule: '0 3 * * *', time_zone: Europe/Paris}",
        ),
    ],
)
def test_job_equals_a_service_with_the_same_trigger(triggers, run):
    job = load(app("user: me") + f"jobs:\n  clean: {{image: app, depends_on: [app], triggers: {triggers}}}")
    written = f"  clean: {{image: app, depends_on: [app], deploy: {{mode: replicated-job}}, x-stackd: {{run: {run}}}}}"
    assert job.spec == load(app("user: me") + written).spec
    assert job.spec.services[1].task.restart == RestartPolicy(condition=RestartCondition.NONE)


@pytest.mark.parametrize(
    ("job", "hint"),
    [
        ("clean: {image: a}", "add `triggers"),
        ("app: {image: a, triggers: {manual: true}}", "rename one"),
        ("clean: {image: a, triggers: {manual: false, schedule: ['@daily']}}", "started by hand"),
        ("clean: {image: a, triggers: {schedule: ['@daily', '@weekly']}}", "a job for each"),
        ("clean: {image: a, triggers: {schedule: [{cron: '@daily', concurrency: queue}]}}", "skips a run"),
        ("clean: {image: a, triggers: {schedule: [{cron: '@daily', missed_fires: skip}]}}", "makes up"),
    ],
)
def test_job_without_an_equivalent_gets_a_hint_at_its_line(job, hint):
    (error,) = errors(app("user: me") + f"jobs:\n  {job}")
    assert hint in error.hint
    assert error.position.line == 4


def test_hazard_of_an_unset_project_name_offers_the_dialect_first():
    settings = "labels: {project: '${COMPOSE_PROJECT_NAME}'}"
    (hazard,) = load(app(settings)).hazards
    assert "`dialect: compose`" in hazard.choices[0]
    assert load(app(settings), dialect="compose").hazards == ()


@pytest.mark.parametrize(
    ("triggers", "is_marked"),
    [
        ("{manual: true}", False),
        ("{schedule: '@daily'}", False),
        ("{schedule: [{cron: '@daily', timezone: UTC, concurrency: forbid}]}", False),
        ("{manuel: true}", True),
        ("{schedule: [{crone: '@daily'}]}", True),
    ],
)
def test_schema_knows_jobs_and_their_triggers(triggers, is_marked):
    text = f"jobs:\n  clean: {{image: app, triggers: {triggers}}}"
    assert bool(list(editor_warnings("stack", text.encode(), "compose.yaml"))) == is_marked


def test_service_that_completes_an_included_one_gets_only_the_error_that_the_dialect_answers():
    (error,) = errors("include: [db.yaml]\nservices: {db: {user: me}}", files={"db.yaml": "services: {db: {image: db}}"})
    assert error.hint.startswith("set `dialect: compose`")

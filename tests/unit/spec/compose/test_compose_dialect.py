"""Tests the stacks that are read as Docker Compose reads them, and the forms that real Compose projects use."""

from __future__ import annotations

import pytest

from stackd.base.errors import SpecErrors
from stackd.spec.compose.keys import effective_task
from stackd.spec.files import DictFiles
from stackd.spec.load import load_stack
from stackd.spec.load_context import FileText, LoadContext
from stackd.spec.stack import RestartCondition, ServiceMode


def load(text, files=None, syntax="compose"):
    side_files = DictFiles({path: content.encode() for path, content in (files or {}).items()}, directory="/project")
    return load_stack(text.encode(), LoadContext("compose.yaml", "shop", side_files, {}, env_file_format=syntax)).spec


def container(settings, rest="", **options):
    return load(f"services:\n  app: {{image: app, {settings}}}\n{rest}", **options).services[0].task.container


def codes(call, *args, **options):
    with pytest.raises(SpecErrors) as caught:
        call(*args, **options)
    return [problem.code for problem in caught.value.problems]


@pytest.mark.parametrize(
    ("rest", "syntax", "expected"),
    [
        ("", "compose", "shop"),
        ("name: ${SITE:-store}", "compose", "store"),
        ("x-stackd: {env_file: compose}", "docker", "shop"),
        ("", "docker", ""),
    ],
)
def test_compose_project_name_variable_is_set_only_in_compose_mode(rest, syntax, expected):
    assert container("environment: ['P=${COMPOSE_PROJECT_NAME}']", rest, syntax=syntax).env == (f"P={expected}",)


def test_pwd_variable_in_a_path_is_the_project_directory_even_in_an_included_file():
    files = {"parts/a.yaml": "services: {app: {image: app, volumes: ['${PWD}/data:/data', './own:/own']}}"}
    mounts = load("include: [parts/a.yaml]", files).services[0].task.container.mounts
    assert [mount.source for mount in mounts] == ["/project/data", "/project/parts/own"]


def test_lone_dollar_sign_is_literal_only_in_compose_mode():
    settings = "labels: ['path=^/a$', 'cost=$$5 or $6']"
    assert container(settings).labels == (("cost", "$5 or $6"), ("path", "^/a$"))
    assert set(codes(container, settings, syntax="docker")) == {"spec.variable.syntax"}


def test_repeated_list_items_are_dropped_and_the_last_mount_of_a_target_wins():
    found = container("environment: [A=1, A=2, A=1], volumes: ['/old:/data', '/new:/data:ro']")
    assert (found.env, [mount.source for mount in found.mounts]) == (("A=1",), ["/new"])


def test_go_template_for_another_program_is_passed_through_while_stackds_templates_are_validated():
    found = container("environment: {A: '{{.Title}}', B: '{{.Task.Slot}}'}")
    assert found.env == ('A={{"{{"}}.Title}}', "B={{.Task.Slot}}")
    assert codes(container, "environment: {A: '{{.Task.Slto}}'}") == ["spec.template.bad"]


def test_included_definitions_are_merged_and_the_including_file_wins():
    text = "include: [a.yaml]\nservices: {app: {image: new}}\nnetworks: {edge: {name: edge}}"
    files = {"a.yaml": "services: {app: {image: old, user: ann, networks: [edge]}}\nnetworks: {edge: {internal: true}}"}
    spec = load(text, files)
    assert (spec.services[0].task.container.image, spec.services[0].task.container.user) == ("new", "ann")
    assert [(network.name, network.internal) for network in spec.networks] == [("edge", True)]
    assert "spec.include.conflict" in codes(load, text, files, "docker")


def test_service_that_others_wait_to_complete_becomes_a_job_only_in_compose_mode():
    text = "services: {app: {image: app, depends_on: {init: {condition: service_completed_successfully}}}, init: {image: app}}"
    assert [one.settings.mode for one in load(text).services] == [ServiceMode.REPLICATED, ServiceMode.REPLICATED_JOB]
    assert {one.settings.mode for one in load(text, syntax="docker").services} == {ServiceMode.REPLICATED}


@pytest.mark.parametrize("syntax", ["compose", "docker"])
def test_restart_no_takes_effect_in_both_modes(syntax):
    (service,) = load("services: {app: {image: app, restart: 'no'}}", syntax=syntax).services
    assert effective_task(service).restart.condition is RestartCondition.NONE


def test_only_the_extended_services_of_a_base_file_are_checked():
    files = {"base.yaml": "services: {root: {user: ann}, used: {extends: root}, odd: {volumes: null}}"}
    assert container("extends: {file: base.yaml, service: used}", files=files, syntax="docker").user == "ann"
    assert codes(container, "extends: {file: base.yaml, service: odd}", files=files)


def test_secret_of_an_inactive_profile_needs_no_file():
    rest = "  extra: {image: app, profiles: [extra], secrets: [key]}\nsecrets: {key: {file: key.txt}}"
    assert container("user: ann", rest).secrets == ()
    assert codes(container, "secrets: [key]", rest) == ["spec.file.missing"]


def test_every_missing_required_variable_in_one_value_is_reported():
    assert codes(container, "user: '${A:?}:${B:?}'") == ["spec.variable.required"] * 2


def test_volume_name_may_be_a_template():
    def source(name):
        return container("volumes: ['data:/data']", f"volumes: {{data: {{name: '{name}'}}}}", syntax="docker").mounts[0].source

    assert source("{{.Service.Name}}-data") == "{{.Service.Name}}-data"
    assert codes(source, "{{.Service.Nmae}}-data") == ["spec.template.bad"]
    assert codes(source, "../{{.Service.Name}}") == ["spec.name.bad"]


@pytest.mark.parametrize("written", ["[]", "''"])
def test_empty_entrypoint_clears_the_images_entrypoint_only_in_compose_mode(written):
    assert container(f"entrypoint: {written}").entrypoint == ("",)
    assert container(f"entrypoint: {written}", syntax="docker").entrypoint is None


def test_built_image_has_the_name_that_compose_gives_it_and_is_never_pulled():
    text = "services: {app: {build: .}, named: {build: ., image: own, pull_policy: build}, pushed: {build: ., image: a/b}}"
    containers = [service.task.container for service in load(text).services]
    assert [(one.image, one.pull_policy) for one in containers] == [("shop-app", "never"), ("own", "never"), ("a/b", "")]
    assert "spec.image.missing" in codes(load, text, syntax="docker")


@pytest.mark.parametrize(
    ("dialect", "services", "listed", "warning"),
    [
        ("compose", "app: {image: app, restart: always}", "", None),
        ("", "app: {image: app, restart: always}", "", None),
        ("", "app: {image: app, volumes: ['/etc/localtime:/etc/localtime']}", "", None),
        ("", "app: {image: app, volumes: ['/srv/app:/data']}", "", "a missing folder is not created"),
        ("", "app: {image: app, restart: always}, setup: {image: app}", "", "services.setup: unlike under Compose"),
        ("", "app: {image: app, volumes: ['.:/code']}", "", None),
        ("", "app: {image: app, volumes: ['./data:/data']}", "", "a missing folder is not created"),
        ("", "app: {image: app, restart: always}, proxy: {image: app, ports: ['80:80']}", "", None),
        ("", "db: {image: 'postgres:16'}", "", None),
        ("", "db: {image: app, volumes: [/data], deploy: {replicas: 2}}", "", "empty after each restart"),
        ("compose", "app: {image: app}", "./compose.yaml:prod.yaml", None),
        ("compose", "app: {image: app}", "compose.yaml:other.yaml", "ignores the variable COMPOSE_FILE"),
    ],
)
def test_difference_from_compose_gets_a_warning_only_if_it_matters_for_the_file(dialect, services, listed, warning):
    context = LoadContext("a/compose.yaml", "shop", DictFiles({}, directory="/a"), {"COMPOSE_FILE": listed}, dialect=dialect)
    loaded = load_stack(f"services: {{{services}}}".encode(), context, [FileText(b"name: shop", "a/prod.yaml")])
    assert [warning in one.message for one in loaded.warnings] == ([True] if warning else [])

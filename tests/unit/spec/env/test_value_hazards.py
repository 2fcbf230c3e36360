"""A variable or a line of an env file is a hazard only where its value reaches the stack."""

import pytest

from stackd.spec.hazards import distinct
from stackd.spec.load import load_stack
from stackd.spec.load_context import FileText, LoadContext
from stackd.spec.named_environment import NamedEnvironment
from tests.support.builders.spec import DictFiles, load

UNSET = "spec.variable.unset"
LITERAL = "spec.env_file.literal"


def stack(service: str, rest: str = "") -> str:
    return f"name: shop\nservices:\n  web: {{image: 'web:1', {service}}}\n{rest}"


def hazards(text: str, **files: str) -> list[tuple[str, str, str]]:
    named = {name.replace("dot_", "."): data.encode() for name, data in files.items()}
    return [hazard.identity for hazard in load(text, files=named, environment={}).hazards]


@pytest.mark.parametrize(
    ("service", "key"),
    [
        ("command: [run, '${X}']", "command"),
        ("environment: {A: 'a${X}'}", "environment.A"),
        ("environment: ['A=$X', B=1]", "environment.A"),
        ("volumes: ['${X}/tmp:/tmp']", "volumes"),
        ("environment: {A: '${Y:-$X}'}", "environment.A"),
    ],
)
def test_unset_variable_is_a_hazard_of_its_key(service, key):
    assert hazards(stack(service)) == [(UNSET, "X", f"services.web.{key}")]


@pytest.mark.parametrize(
    ("service", "rest", "dotenv"),
    [
        ("command: '${X:-}'", "", ""),
        ("command: 'run ${X}'", "", "X=\n"),
        ("command: 'echo $$X'", "", ""),
        ("environment: [X]", "", ""),
        ("build: {context: ., args: {A: '${X}'}}", "", ""),
        ("user: app", "  debug: {image: 'web:1', profiles: [debug], command: 'run ${X}'}", ""),
        ("user: app", "x-unused: {command: '${X}'}", ""),
        ("user: app", "", "UNUSED=${X}\n"),
    ],
)
def test_value_that_is_meant_or_reaches_nothing_is_no_hazard(service, rest, dotenv):
    assert hazards(stack(service, rest), dot_env=dotenv) == []


def test_each_user_of_an_anchor_has_the_hazard_but_it_is_reported_once():
    text = "name: shop\nx-env: &env {A: '${X}'}\nservices: {a: {image: a, environment: *env}, b: {image: b, environment: *env}}"
    loaded = load(text, files={}, environment={})
    assert [hazard.key for hazard in loaded.hazards] == ["services.a.environment.A", "services.b.environment.A"]
    (reported,) = distinct(loaded.hazards)
    assert "write ${X:-} if empty is meant" in reported.hint


@pytest.mark.parametrize(
    ("base", "override"),
    [
        ("command: [run, -v, '${X}']", "command: [run]"),
        ("environment: ['A=${X}']", "environment: {A: one}"),
        ("volumes: ['${X}/a:/a']", "volumes: !reset []"),
    ],
)
def test_value_that_an_override_file_replaces_is_no_hazard(base, override):
    context = LoadContext("stack.yaml", None, DictFiles({}), {})
    upper = FileText(f"services: {{web: {{{override}}}}}".encode(), "prod.yaml")
    assert load_stack(stack(base).encode(), context).hazards
    assert load_stack(stack(base).encode(), context, (upper,)).hazards == ()


def test_unset_variable_counts_through_a_line_of_dotenv():
    assert hazards(stack("command: 'run $URL'"), dot_env="URL=db://${X}@db\n") == [(UNSET, "X", "services.web.command")]


def test_end_of_a_password_is_never_named():
    (hazard,) = load(stack("command: 'run $PASSWORD'"), files={".env": b"PASSWORD=Xk3$mQ9\n"}, environment={}).hazards
    assert hazard.subject == "PASSWORD"
    assert "mQ9" not in repr(hazard)


@pytest.mark.parametrize("line", ['A="s3cret"', "A='x'", "A=x # why", "A=x #why", "A=x ", "A=${B}", "A=$$2y", "B=1\nA=$B/x"])
def test_line_that_swarm_and_compose_read_differently_is_a_hazard(line):
    assert hazards(stack("env_file: env"), env=line) == [(LITERAL, "A", "services.web.environment.A")]


@pytest.mark.parametrize("line", ["A=x", "A=", "A=#fff", "A=pa$word", 'A={"a": "b"}', "A=it's", "A=two words"])
def test_plain_line_is_no_hazard(line):
    assert hazards(stack("env_file: env"), env=line) == []


@pytest.mark.parametrize(
    ("service", "rest"),
    [
        ("env_file: env", "x-stackd: {env_file: docker}"),
        ("env_file: env", "x-stackd: {env_file: compose}"),
        ("env_file: env", "x-stackd: {dialect: swarm}"),
        ("env_file: [{path: env, format: raw}]", ""),
        ("env_file: env, environment: {A: other}", ""),
    ],
)
def test_quotes_are_no_hazard_once_a_syntax_is_chosen_or_the_value_is_replaced(service, rest):
    assert hazards(stack(service, rest), env='A="s3cret"') == []


@pytest.mark.parametrize(
    ("mode", "stops"), [("400", True), ("444", True), ("600", True), ("0400", False), ("256", False), ("420", False)]
)
def test_decimal_mode_is_a_hazard_unless_it_is_a_usual_one(mode, stops):
    text = stack(f"configs: [{{source: site, mode: {mode}}}]", "configs: {site: {content: text}}")
    assert [code for code, _, _ in hazards(text)] == ["spec.mode.decimal"] * stops


@pytest.mark.parametrize(("entries", "stops"), [("", True), ("'web:1-65535'", False)])
def test_host_network_is_a_hazard_under_public_ports_unless_it_is_listed(entries, stops):
    assert bool(hazards(stack("network_mode: host", f"x-stackd: {{public_ports: [{entries}]}}"))) == stops


@pytest.mark.parametrize(
    ("service", "staging", "stops"),
    [
        ("env_file: .env", "DB=staging", True),
        ("env_file: [.env, .env.staging]", "DB=staging", False),
        ("env_file: .env", "OTHER=staging", False),
        ("env_file: .env", "DB=live", False),
        ("env_file: .env, command: 'run ${DB}'", "DB=staging", False),
        ("env_file: .env, environment: {DB: live}", "DB=staging", False),
    ],
)
def test_value_that_an_environment_sets_in_vain_is_a_hazard(service, staging, stops):
    files = DictFiles({".env": b"DB=live", ".env.staging": staging.encode()})
    context = LoadContext("stack.yaml", None, files, {}, named_environment=NamedEnvironment("staging"))
    assert bool(load_stack(stack(service).encode(), context).hazards) == stops

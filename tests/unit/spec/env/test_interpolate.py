"""Tests of variable interpolation: expression forms, where it applies, and its errors."""

from __future__ import annotations

import pytest

from stackd.base.errors import SpecErrors
from tests.support.builders.spec import a_service, load, problem_of, problems_of, service_file

ENVIRONMENT = {"SET": "value", "EMPTY": "", "OTHER": "other", "DOLLAR": "$SET"}


def expanded(expression: str) -> str:
    (variable,) = a_service(f"environment: ['X={expression}']", environment=ENVIRONMENT).task.container.env
    return variable.removeprefix("X=")


@pytest.mark.parametrize(
    ("expression", "result"),
    [
        ("$SET", "value"), ("${SET}", "value"), ("a${SET}b$SET", "avaluebvalue"), ("$SET.x", "value.x"), ("${EMPTY}", ""),
        ("${SET:-d}", "value"), ("${EMPTY:-d}", "d"), ("${NONE:-d}", "d"), ("${NONE:-}", ""),
        ("${SET-d}", "value"), ("${EMPTY-d}", ""), ("${NONE-d}", "d"),
        ("${SET:?e}", "value"), ("${SET?e}", "value"), ("${EMPTY?e}", ""),
        ("${SET:+x}", "x"), ("${EMPTY:+x}", ""), ("${NONE:+x}", ""), ("${SET+x}", "x"), ("${EMPTY+x}", "x"), ("${NONE+x}", ""),
        ("$$SET", "$SET"), ("$$$$", "$$"), ("$${SET}", "${SET}"), ("$$$SET", "$value"),
        ("${NONE:-${OTHER}}", "other"), ("${NONE:-a${EMPTY:-b${SET}}c}", "abvaluec"), ("${NONE:-$SET}", "value"),
        ("${NONE:-$$}", "$"), ("${SET:+${OTHER}}", "other"), ("${NONE:-http://x:1/?a=b}", "http://x:1/?a=b"),
        ("{}", "{}"), ("}${SET}}", "}value}"), ("${NONE:-{a}", "{a"), ("$DOLLAR", "$SET"), ("${SET:-${NONE:?e}}", "value"),
    ],
)  # fmt: skip
def test_every_interpolation_form_is_expanded(expression: str, result: str) -> None:
    assert expanded(expression) == result


@pytest.mark.parametrize(
    ("expression", "code", "message"),
    [
        ("$", "spec.variable.syntax", '"$'),
        ("$1", "spec.variable.syntax", '"$1" is not a valid variable reference'),
        ("cost: 5$ each", "spec.variable.syntax", "is not a valid variable reference"),
        ("${}", "spec.variable.syntax", "is not a valid variable reference"),
        ("${A B}", "spec.variable.syntax", '"${A B}" is not a valid variable expression'),
        ("${A", "spec.variable.syntax", "is not a valid variable expression"),
        ("${A:-b", "spec.variable.syntax", "unterminated"),
        ("${A:=b}", "spec.variable.syntax", "is not a valid variable expression"),
        ("${NONE:?}", "spec.variable.required", 'the variable "NONE" must be set'),
        ("${EMPTY:?say ${SET}}", "spec.variable.required", 'the variable "EMPTY" must be set: say value'),
        ("${NONE?why}", "spec.variable.required", 'the variable "NONE" must be set: why'),
        ("${A:-" * 40 + "}" * 40, "spec.variable.syntax", "nested more than 16 levels"),
    ],
)
def test_invalid_or_required_variable_expression_is_an_error(expression: str, code: str, message: str) -> None:
    problem = problem_of(service_file(f"labels: ['X={expression}']"), environment=ENVIRONMENT)
    assert problem.code == code
    assert message in problem.message


def test_deeply_nested_interpolation_does_not_overflow_the_stack() -> None:
    text = service_file(f"user: '{'${A:-' * 100_000}'")
    assert problem_of(text).code == "spec.variable.syntax"


def test_interpolation_error_points_to_the_expression() -> None:
    problem = problem_of(service_file("command: [run, 'a ${SET} ${NONE:?x}']"), environment=ENVIRONMENT)
    assert problem.position is not None
    assert (problem.position.line, problem.position.column, problem.position.length) == (4, 30, len("${NONE:?x}"))


def test_interpolation_error_in_a_block_scalar_points_to_its_line() -> None:
    problem = problem_of(service_file("command: |\n  one\n  two ${NONE:?x}\n"), environment=ENVIRONMENT)
    assert problem.position is not None
    assert (problem.position.line, problem.position.column) == (6, 11)


def test_unset_variable_expands_to_empty_with_a_warning() -> None:
    loaded = load(service_file("user: 'a${NONE}'"), environment=ENVIRONMENT)
    assert loaded.spec.services[0].task.container.user == "a"
    (warning,) = loaded.warnings
    hint = "set it in shop/.env or, to keep it in git, with `stackd secret edit shop/.env.enc`"
    hint += "; write ${NONE:-} if empty is meant; write $$NONE to pass it to the container unexpanded"
    assert (warning.code, warning.hint) == ("spec.variable.unset", hint)


def test_unset_variable_in_a_preview_suggests_a_merge_and_no_file_that_its_key_cannot_read() -> None:
    (warning,) = load(service_file("user: 'a${NONE}'"), environment={"STACKD_PREVIEW_NUMBER": "7"}).warnings
    assert warning.hint is not None
    assert "merge main" in warning.hint
    assert "secret edit" not in warning.hint


def test_unset_variable_causes_only_one_warning() -> None:
    loaded = load(service_file("command: [" + ", ".join(["'$NONE'"] * 50) + "]"))
    assert [warning.code for warning in loaded.warnings] == ["spec.variable.unset"]


def test_keys_and_x_sections_are_not_interpolated() -> None:
    text = service_file("labels: {$1: a}", "x-notes: costs $5\n")
    assert load(text).spec.services[0].task.container.labels == (("$1", "a"),)


def test_x_section_is_interpolated_when_aliased_into_a_service() -> None:
    text = "x-a: &a {image: 'nginx:${SET}'}\nservices: {one: *a, two: {<<: *a}}"
    spec = load(text, environment=ENVIRONMENT).spec
    assert {service.task.container.image for service in spec.services} == {"nginx:value"}


def test_numeric_values_can_be_interpolated() -> None:
    service = a_service("deploy: {replicas: '${N}'}\nports: ['${P:-80}']", environment={"N": "3"})
    assert service.settings.replicas == 3
    assert service.task.ports[0].target == 80


def test_stack_name_can_be_interpolated() -> None:
    assert load("name: ${SET}-${OTHER}\n" + service_file(), environment=ENVIRONMENT).spec.name == "value-other"


def test_text_added_by_interpolation_is_limited() -> None:
    with pytest.raises(SpecErrors) as caught:
        load(service_file("command: [" + ", ".join(["'$BIG'"] * 100) + "]"), environment={"BIG": "x" * 100_000})
    assert caught.value.code == "spec.limit.size"


def test_all_interpolation_errors_are_reported() -> None:
    found = problems_of(service_file("user: $1\nhostname: ${A:?a}\nworking_dir: ${B:?b}"))
    assert [problem.code for problem in found] == ["spec.variable.syntax", "spec.variable.required", "spec.variable.required"]

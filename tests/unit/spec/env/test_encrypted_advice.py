"""An environment is told which encrypted values it inherits, and where to set its own."""

import pytest

from stackd.gitops.reader import StackReader
from stackd.spec.named_environment import NamedEnvironment
from tests.support.builders.planned_source import text_tree
from tests.support.builders.spec import service_file
from tests.support.builders.variables import encrypted

FILES = {
    ".env.enc": encrypted("MAIL=live\nPAYMENT=live\nTAG=1", "TAG").decode(),
    ".env.staging.enc": encrypted("PAYMENT=test").decode(),
    "sandbox.env": encrypted("MAIL=test").decode(),
}
SECRET = "secrets: {key: {file: sandbox.env}}"


def warnings_of(code, stack, environment="staging", overlay="services: {}"):
    tree = text_tree(FILES | {"shop.yaml": stack} | ({"shop.staging.yaml": overlay} if environment else {}))
    found = StackReader({}, named_environment=NamedEnvironment(environment)).read(tree, "ops")
    assert found.all_errors == ()
    return [warning for warning in found.warnings if warning.code == code]


@pytest.mark.parametrize(
    ("settings", "rest", "told"),
    [
        ("environment: [MAIL, PAYMENT, TAG]", "", ".env.enc: MAIL"),
        ("env_file: .env", "x-stackd: {dialect: compose}", ".env.enc: MAIL, PAYMENT"),
        ("env_file: sandbox.env", "", "sandbox.env: MAIL"),
        ("secrets: [key]", SECRET, "sandbox.env: key"),
    ],
)
def test_environment_is_told_the_names_that_it_inherits(settings, rest, told):
    (warning,) = warnings_of("environment.inherited", service_file(settings, rest))
    assert warning.message == f"shop inherits encrypted values from {told}"
    assert warnings_of("environment.inherited", service_file(settings, rest), environment="") == []


def test_files_that_are_named_after_an_environment_or_in_its_overlay_are_its_own():
    stack = service_file("environment: [PAYMENT, TAG]\nsecrets: [key]", "secrets: {key: {file: .env.enc}}")
    assert warnings_of("environment.inherited", stack, overlay=SECRET) == []


@pytest.mark.parametrize(("environment", "file"), [("", ".env.enc"), ("staging", ".env.staging.enc")])
def test_missing_variable_leads_to_the_file_that_would_supply_it(environment, file):
    (warning,) = warnings_of("spec.variable.unset", service_file("command: run $NEW"), environment)
    assert warning.hint.startswith(f"set it with `stackd secret edit {file}`;")


@pytest.mark.parametrize(
    ("name", "suffix", "is_told"),
    [("production", "", False), ("prod", "-prod", False), ("production", "-pr-7", True), ("", "-pr-7", True)],
)
def test_common_values_belong_to_production_but_not_to_its_copies(name, suffix, is_told):
    tree = text_tree(FILES | {"shop.yaml": service_file("environment: [MAIL]")})
    found = StackReader({}, named_environment=NamedEnvironment(name, suffix)).read(tree, "ops")
    assert found.stacks
    assert any(warning.code == "environment.inherited" for warning in found.warnings) == is_told

"""A deployment repeats only the warnings that need action, each once."""

from stackd.spec.diagnostics.report import select_for_deployment
from tests.support.builders.spec import load


def shown(text):
    return [warning.message for warning in select_for_deployment(load(text).warnings)]


def test_unused_definitions_are_left_to_validate_but_an_ignored_build_is_not():
    text = "services: {web: {image: web, build: .}}\nvolumes: {old: {}}"
    assert len(load(text).warnings) == 2
    assert shown(text) == ["services.web.build has no effect in a stack"]


def test_a_database_that_forgot_to_mount_its_volume_is_still_reported():
    (message,) = shown("services: {db: {image: postgres, deploy: {mode: global}}}\nvolumes: {data: {}}")
    assert "empty after each restart" in message


def test_one_warning_names_all_variables_that_get_the_same_advice():
    secrets, unset = shown("""
    services:
      db: {image: db, environment: {DB_PASSWORD: hunter22, ROOT_PASSWORD: hunter23}}
      web: {image: web, environment: {DB_PASSWORD: hunter22, URL: 'sql://a:hunter22@db', A: $FIRST, B: $SECOND}}
    """)
    assert secrets.endswith("DB_PASSWORD looks like a secret stored in plain text (also ROOT_PASSWORD, URL)")
    assert unset == 'the variable "FIRST" is not set; defaulting to an empty string (also SECOND)'

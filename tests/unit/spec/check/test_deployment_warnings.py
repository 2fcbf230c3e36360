"""A deployment repeats only the warnings that need action, each once."""

import pytest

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


@pytest.mark.parametrize(
    ("keys", "warns"),
    [
        ("environment: {DB: 'host.docker.internal:5432'}", True),
        ("command: [serve, --api=http://host.docker.internal]", True),
        ("environment: {DB: host.docker.internal}, extra_hosts: ['host.docker.internal:host-gateway']", False),
        ("environment: {DB: host.docker.internal}, extra_hosts: ['host.docker.internal=10.0.0.1']", False),
        ("environment: {DB: host.docker.internal}, extra_hosts: {host.docker.internal: host-gateway}", False),
        ("environment: {DB: db, UNSET: null}", False),
    ],
)
def test_docker_desktops_name_for_the_host_needs_an_extra_host(keys, warns):
    warning = "services.web uses host.docker.internal, which a server doesn't resolve"
    assert (warning in shown(f"services: {{web: {{image: web, {keys}}}}}")) is warns


def test_one_warning_names_all_variables_that_get_the_same_advice():
    secrets, unset = shown("""
    services:
      db: {image: db, environment: {DB_PASSWORD: hunter22, ROOT_PASSWORD: hunter23}}
      web: {image: web, environment: {DB_PASSWORD: hunter22, URL: 'sql://a:hunter22@db', A: $FIRST, B: $SECOND}}
    """)
    assert secrets.endswith("DB_PASSWORD looks like a secret stored in plain text (also ROOT_PASSWORD, URL)")
    assert unset == 'the variable "FIRST" is not set, so it would be empty (also SECOND)'

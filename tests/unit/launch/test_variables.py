"""Tests that a typed value takes effect, or that a finding says why not."""

import re

import pytest

from tests.support.builders.launch import DB, WEB, Launch, mounts

READER = WEB | {"env_file": ".env"}


def line_of(launch, finding, name):
    number = int(re.search(rf"`\$\{{{name}\}}` at compose.yaml:(\d+)", finding.text)[1])
    return launch.application.repository.text("compose.yaml").splitlines()[number - 1]


def test_literal_that_hides_a_typed_password_is_named_with_its_line():
    services = {"web": READER, "db": DB | {"environment": ["POSTGRES_PASSWORD=laptop"]}}
    launch = Launch(services, values="POSTGRES_PASSWORD=hunter2")
    finding = launch.findings["hidden:compose.yaml"]
    assert "POSTGRES_PASSWORD=laptop" in line_of(launch, finding, "POSTGRES_PASSWORD")
    assert "a database with data keeps its password" in finding.text
    assert "hunter2" not in repr(launch.findings)
    assert launch.deploy()["db"].task.container.env == ("POSTGRES_PASSWORD=laptop",)


@pytest.mark.parametrize(
    ("environment", "values"),
    [
        ({"MODE": "${MODE:-a}"}, "MODE=b"),
        (["MODE"], "MODE=b"),
        ({"MODE": "b"}, "MODE=b"),
        ({"DB_HOST": "db"}, "DB_HOST=localhost"),
        ({"MODE": "b"}, "MODE=example"),
    ],
)
def test_value_that_arrives_or_was_not_typed_gets_no_note(environment, values):
    launch = Launch({"web": READER | {"environment": environment}}, {".env.example": "MODE=example"}, values=values)
    assert not launch.findings.keys() & {"hidden:compose.yaml", "unused"}


def test_committed_password_gets_the_reference_to_write_and_a_default_does_not():
    launch = Launch({"web": WEB | {"environment": {"URL": "postgres://a:laptop@db", "A_KEY": "${A_KEY:-laptop}"}}})
    assert "postgres://" in line_of(launch, launch.findings["literal:compose.yaml"], "URL")
    assert launch.findings["passwords:compose.yaml"].text.startswith("A_KEY: ")


def test_value_that_no_service_gets_is_named():
    launch = Launch({"web": {"image": "shop:1", "command": "serve $MODE"}}, values="BASE=a\nMODE=$BASE\nMAIL=b")
    assert launch.findings["unused"].text.startswith("MAIL: ")


def test_env_file_that_a_database_mounts_is_replaced_too():
    stack = Launch({"web": WEB, "db": DB | {"volumes": ["./.env:/code/.env"]}}, values="KEY=live").deploy()
    assert not mounts(stack["db"])

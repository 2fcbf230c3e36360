"""Tests of `x-stackd.unhealthy` and `x-stackd.update.group` in stack files."""

import pytest

from stackd.base.errors import SpecErrors
from tests.support.builders.spec import load


def service(own="", top="", deploy=""):
    text = f"x-stackd: {{{top}}}\nservices:\n  db: {{image: a, deploy: {{{deploy}}}, x-stackd: {{{own}}}}}\n"
    return load(text).spec.services[0]


@pytest.mark.parametrize(
    ("own", "top", "keeps"),
    [
        ("", "", False),
        ("", "dialect: compose", True),
        ("unhealthy: keep", "", True),
        ("", "unhealthy: keep", True),
        ("unhealthy: replace", "dialect: compose", False),
    ],
)
def test_unhealthy_overrides_the_dialect(own, top, keeps):
    assert service(own, top).task.keeps_unhealthy is keeps


def test_the_group_is_no_part_of_a_task():
    grouped = service("unhealthy: replace, update: {group: kv}")
    assert (grouped.settings.update_group, grouped.task) == ("kv", service("unhealthy: replace").task)


def test_job_cannot_join_a_group():
    with pytest.raises(SpecErrors, match="a job cannot be a member"):
        service("update: {group: kv}", deploy="mode: replicated-job")

"""A key that is meant for `x-stackd` is never ignored, and the user's own `x-` keys stay free."""

import re

import pytest

from stackd.spec.hazards import MISSPELT_EXTENSION
from tests.support.builders.spec import load, problem_of, service_file


def hazards(text, **options):
    return [hazard for hazard in load(text, **options).hazards if hazard.code == MISSPELT_EXTENSION]


@pytest.mark.parametrize(
    "line",
    [
        "x-stackd.volumes.shared: true",
        "x-stackd.volumes: {shared: true}",
        "x-stackd.route: 'shop.example.org:80'",
        "x-stackd.update.group: db",
        "x-stackd-drain_time: 3s",
        "x-stackd:pin_image: true",
    ],
)
def test_hint_of_a_dotted_key_has_the_line_that_works(line):
    (hazard,) = hazards(service_file(line))
    corrected = load(service_file(re.search("`(.*)`", hazard.hint)[1]))
    assert not corrected.hazards
    assert corrected.spec != load(service_file(line)).spec


@pytest.mark.parametrize("name", ["x-stakd", "x-stcakd", "x-Stackd", "x-stackdd", "x-stack", "x-stacked", "x-stack-d"])
def test_near_miss_is_a_hazard_on_a_service_and_at_the_top(name):
    for text in (service_file(f"{name}: {{fence: true}}"), service_file(rest=f"{name}: {{fence: true}}")):
        assert [hazard.choices[0] for hazard in hazards(text)] == ["rename it to `x-stackd`"]


@pytest.mark.parametrize(
    "line",
    [
        "x-stack: {owner: ann}",
        "x-stack: &base {fence: true}",
        "x-stack-db: {image: postgres}",
        "x-stackd-defaults: {fence: true}",
        "x-stackd-backup: &nightly {schedule: '@daily'}",
        "x-slack: {channel: ops}",
        "x-stakd: yes",
        "x-notes: {x-stackd.route: later}",
    ],
)
def test_own_keys_are_left_alone(line):
    assert not hazards(service_file(rest=line))


def test_key_that_is_too_deep_is_told_its_place():
    (hazard,) = hazards(service_file("deploy: {x-stackd.fence: true}"))
    assert hazard.choices[0] == "write `x-stackd: {fence: true}` directly under services.web"


def test_extended_service_of_another_file_is_checked():
    files = {"base.yaml": b"services: {base: {image: nginx, x-stackd.fence: true}}"}
    assert hazards(service_file("extends: {file: base.yaml, service: base}"), files=files)


def test_hint_shows_no_value_of_a_variable():
    (hazard,) = hazards(service_file("x-stackd.route: ${HOST}"), environment={"HOST": "hidden"})
    assert "hidden" not in hazard.hint


def test_other_ways_to_paste_a_key_are_errors_that_say_where_it_goes():
    assert "indent `shared` under `volumes:`" in problem_of(service_file("x-stackd: {volumes.shared: true}")).hint
    assert (
        "into the x-stackd on line 4" in problem_of(service_file("x-stackd: {fence: true}\nx-stackd: {pin_image: true}")).hint
    )

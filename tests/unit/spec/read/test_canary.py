"""Tests of `x-stackd.update.canary` in stack files."""

from __future__ import annotations

import pytest

from stackd.base.errors import SpecErrors
from stackd.base.time import MINUTE, SECOND
from stackd.spec.stack.canary import CanarySettings
from tests.support.builders.spec import load


def stack(canary, *lines):
    keys = "".join(f"    {line}\n" for line in lines)
    return f"services:\n  web:\n    image: a\n    x-stackd: {{update: {{canary: {canary}}}}}\n{keys}volumes: {{data: {{}}}}\n"


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("{}", CanarySettings(tasks=1, time_ns=2 * MINUTE)),
        ("true", CanarySettings()),
        ("false", None),
        ("{tasks: 2, time: 30s, then: wait}", CanarySettings(tasks=2, time_ns=30 * SECOND, waits=True)),
    ],
)
def test_changing_canary_settings_replaces_no_task(written, expected):
    (service,), (plain,) = load(stack(written)).spec.services, load(stack("false")).spec.services
    assert (service.settings.canary, service.task) == (expected, plain.task)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (stack("{tasks: 0}"), "between 1 and 100"),
        (stack("{time: 0s}"), "between 1s and 168h"),
        (stack("{time: 5}"), "a duration"),
        (stack("{then: pause}"), "continue, wait"),
        (stack("{weight: 5}"), "weight"),
        (stack("true", "volumes: ['data:/data']"), "both write to the volume at /data"),
        (stack("true", "volumes: ['/srv/db:/db']"), "both write to the volume at /db"),
        (stack("true", "ports: [{target: 80, published: 80, mode: host}]"), "mode: host"),
        (stack("true", "network_mode: host"), "same ports"),
        (stack("true", "deploy: {mode: replicated-job}"), "a job"),
    ],
)
def test_invalid_canary_is_refused_with_its_line(text, words):
    with pytest.raises(SpecErrors) as raised:
        load(text)
    (problem,) = raised.value.problems
    assert (words in problem.message, problem.position.line) == (True, 4), problem


def test_canary_may_have_read_only_and_anonymous_volumes_and_an_ingress_port():
    assert load(stack("true", "volumes: ['data:/data:ro', /cache]", "ports: ['80:80']")).spec.services[0].settings.canary


def test_canary_with_failure_action_continue_gets_a_warning():
    loaded = load(stack("true", "deploy: {update_config: {failure_action: continue}}"))
    assert "spec.canary.ignored" in [one.code for one in loaded.warnings]


@pytest.mark.parametrize(
    ("override", "expected"),
    [
        ("{canary: {then: wait}}", CanarySettings(tasks=2, waits=True)),
        ("{canary: false}", None),
        ("{canary: !reset null}", None),
        ("!reset null", None),
        ("{progress_deadline: !reset null}", CanarySettings(tasks=2)),
        ("{canary: !override {time: 1m}}", CanarySettings(time_ns=MINUTE)),
    ],
)
def test_canary_is_merged_with_that_of_an_extended_service(override, expected):
    text = stack("{tasks: 2}").replace(
        "volumes:", f"  other:\n    extends: web\n    x-stackd:\n      update: {override}\nvolumes:"
    )
    assert load(text).spec.services[0].settings.canary == expected

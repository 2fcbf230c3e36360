"""Tests of `x-stackd.stops_before`, and of what the defaults fill in for it."""

import json

import pytest

from tests.support.builders.spec import load, problem_of

ROUTE = {"x-stackd": {"route": "shop.example.com:80"}}
OTHERS = {
    "store": {"image": "own", "volumes": ["/srv/store:/store"]},
    "jobs": {"image": "redis:7"},
    "api": {"image": "own", "volumes": ["/srv/logs:/var/log/nginx"], "depends_on": ["store"]},
}


def stack_file(keys, **others):
    worker = {"image": "shop", "depends_on": ["api", "jobs"]} | keys
    return json.dumps({"services": {"worker": worker} | OTHERS | others})


def stops_before(keys, **others):
    services = load(stack_file(keys, **others)).spec.services
    return next(service for service in services if service.name == "worker").settings.stops_before


def test_the_default_names_the_direct_and_indirect_databases():
    assert stops_before({}) == ("jobs", "store")


def test_a_service_that_serves_a_route_keeps_running():
    assert stops_before(ROUTE) == ()
    assert stops_before({}, proxy={"image": "nginx", "depends_on": ["worker"]} | ROUTE) == ()


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ({"x-stackd": {"stops_before": []}}, ()),
        ({"x-stackd": {"stops_before": ["api"]}}, ("api",)),
        ({"x-stackd": {"drain": "start-first"}}, ()),
        ({"deploy": {"update_config": {"order": "start-first"}}}, ()),
        ({"deploy": {"mode": "replicated-job"}}, ()),
    ],
)
def test_explicit_settings_win(keys, expected):
    assert stops_before(keys) == expected


def test_the_key_names_only_dependencies():
    error = problem_of(stack_file({"depends_on": ["api"], "x-stackd": {"stops_before": ["store", "jobs"]}}))
    assert error.message == 'services.worker.x-stackd.stops_before: worker does not depend on "jobs"'

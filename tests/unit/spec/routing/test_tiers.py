"""Tests of what the defaults fill in for the services behind a route."""

import json

import pytest

from tests.support.builders.spec import load

START_FIRST = ("start-first", "start-first", ("update_config.order", "rollback_config.order"))
STOP_FIRST = ("stop-first", "stop-first", ())


def tier(keys=None, *, name="app", proxy=None, **others):
    services = {
        "proxy": {"image": "nginx", "x-stackd": {"route": "shop.example.com:80"}} | (proxy or {"depends_on": [name]}),
        name: {"image": "shop"} | (keys or {}),
    }
    stack = {"services": services | others}
    return next(service for service in load(json.dumps(stack)).spec.services if service.name == name)


def orders(service):
    return service.settings.update.order, service.settings.rollback.order, service.settings.unless_silent


def test_a_tier_behind_a_route_starts_first():
    assert orders(tier()) == START_FIRST


def test_a_tier_may_be_behind_a_link_or_another_tier():
    assert orders(tier(proxy={"links": ["app:backend"]})) == START_FIRST
    assert orders(tier(proxy={"depends_on": ["api"]}, api={"image": "api", "depends_on": ["app"]})) == START_FIRST
    assert orders(tier({"depends_on": ["proxy"]}, proxy={"depends_on": []})) == STOP_FIRST


@pytest.mark.parametrize(
    ("name", "keys"),
    [
        ("app", {"image": "redis:7"}),
        ("app", {"image": "registry.example.com:5000/bitnami/rabbitmq:3"}),
        ("app", {"image": "mcr.microsoft.com/mssql/server"}),
        ("app", {"command": "/usr/bin/redis-server --save ''"}),
        ("session-cache", {}),
        ("celeryworker", {}),
        ("app", {"command": ["sh", "-c", "exec celery -A shop beat"]}),
        ("app", {"command": "php artisan queue:work"}),
        ("app", {"volumes": ["/srv/app:/data"]}),
        ("app", {"devices": ["/dev/ttyUSB0"]}),
    ],
)
def test_stores_workers_and_services_with_data_stop_first(name, keys):
    assert orders(tier(keys, name=name)) == STOP_FIRST


@pytest.mark.parametrize(
    "keys",
    [
        {"command": "gunicorn --workers 4 --worker-class gevent shop.wsgi"},
        {"command": ["sh", "-c", "wait-for postgres:5432 && puma"]},
        {"image": "shop:2-postgres"},
    ],
)
def test_a_server_may_mention_workers_and_databases(keys):
    assert orders(tier(keys)) == START_FIRST


@pytest.mark.parametrize(
    ("deploy", "expected"),
    [
        ({"update_config": {"order": "stop-first"}}, STOP_FIRST),
        ({"update_config": {"order": "start-first"}}, ("start-first", "start-first", ())),
        ({"rollback_config": {"order": "start-first"}}, ("start-first", "start-first", ("update_config.order",))),
    ],
)
def test_an_explicit_order_holds_whether_or_not_the_tier_listens(deploy, expected):
    assert orders(tier({"deploy": deploy})) == expected


def test_a_tier_holds_connections_and_must_open_its_exposed_ports():
    settings = tier({"expose": [8000]}).settings
    assert (settings.holds_connections, settings.wait_for_ports) == (True, True)


def test_explicit_switches_win():
    settings = tier({"expose": [8000], "x-stackd": {"hold_connections": False, "update": {"wait_for_ports": False}}}).settings
    assert (settings.holds_connections, settings.wait_for_ports) == (False, False)

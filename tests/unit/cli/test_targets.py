"""Tests of the resolution of names."""

import json

import pytest

from stackd.api.control.service import REMOVE_SERVICE, REMOVE_STACK, SERVICES, STATUS
from stackd.cli.targets import Resolver
from tests.support.fakes.control_service import a_service, a_stack, a_status, a_task


@pytest.fixture(autouse=True)
def cluster(stackd):
    stacks = {"shop_web": "shop", "shop_db": "shop", "blog_db": "blog", "blog": "blog"}
    stackd.control.service_list = [a_service(name, stack=stack, id=f"id{name[::-1]}xyz") for name, stack in stacks.items()]
    stackd.control.task_list = [a_task(2, id="task0123456789", node="host1.example.com", container_id="c0ffee1234")]


@pytest.mark.parametrize(
    ("spellings", "name"),
    [
        ("shop stack/shop", "shop"),
        ("shop_web web shop/web shop-web deployment/web svc/shop_web idbew_", "shop_web"),
        ("shop_web.2 web.2 shop_web.2@host1.example.com shop_web.2.task0123456789 shop-web-2 task01 c0ffee", "shop_web.2"),
    ],
)
def test_every_spelling_finds_its_object(stackd, spellings, name):
    assert {Resolver(stackd.control).require(one).name for one in spellings.split()} == {name}


def test_a_service_wins_over_a_stack_and_a_stack_before_a_service_only_qualifies_it(stackd):
    resolver = Resolver(stackd.control)
    assert not resolver.require("blog").is_stack
    assert resolver.require("stack/blog").is_stack
    assert [one.name for one in resolver.require_all(["shop", "db"])] == ["shop_db"]
    assert resolver.find("") is resolver.find("service/shop") is resolver.find("shop_web.3") is None


def test_a_stack_is_found_without_the_services_of_others(stackd):
    stackd.control.stack_list = [a_stack("shop"), a_stack("blog")]
    assert Resolver(stackd.control).require("shop").service_names == ["shop_web", "shop_db"]
    assert all(request.stack or request.names for method, request in stackd.control.calls if method is SERVICES)
    assert not Resolver(stackd.control).require("blog").is_stack


def test_an_ambiguous_name_lists_the_commands_to_choose_from(stackd):
    assert "`stackd service scale shop_db=2` or `stackd service scale blog_db=2`" in stackd("service", "scale", "db=2").err


@pytest.mark.parametrize("name", ["shop", "web", "shop_web.2"])
def test_a_removal_never_guesses(stackd, name):
    stackd.control.handlers[REMOVE_SERVICE] = stackd.control._service
    ended = stackd("service", "rm", name)
    assert (ended.code, "`stackd service rm shop_web`" in ended.err) == (1, True)
    assert [request.name for method, request in stackd.control.calls if method in (REMOVE_SERVICE, REMOVE_STACK)] == [name]


def test_status_of_a_stack_is_not_affected_by_another(stackd):
    stackd.control.handlers[STATUS] = lambda _: a_status(stacks=(a_stack(), a_stack("blog", health="failed")), health="failed")
    shown = json.loads(stackd("--json", "status", "shop").out)
    assert (shown["health"], [one["name"] for one in shown["stacks"]]) == ("healthy", ["shop"])


def test_completion_offers_names_that_resolve(stackd):
    resolver = Resolver(stackd.control)
    assert resolver.completions("sh") == ["shop", "shop_db", "shop_web"]
    assert resolver.completions("shop_web.") == ["shop_web.2"]

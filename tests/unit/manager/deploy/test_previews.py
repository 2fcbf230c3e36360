"""Tests of previews: isolation from the original, expiry, and the deletion of their volumes."""

from __future__ import annotations

import asyncio

import pytest

from stackd.api.control.revisions import ROLLBACK_REVISION, RollbackRevisionRequest
from stackd.api.control.service import APPLY, PLAN, REMOVE_STACK, STACKS, ApplyRequest, NameRequest, PlanRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import DAY, HOUR
from stackd.engine.admit.inputs import PutUser, RaiseLevel
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.manager.ingress.resolve import RouteResolver
from tests.support.builders.commits import FaultyNode
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.builders.planned_source import app
from tests.support.builders.spec import load
from tests.support.simulator.loop import run
from tests.support.state_checks import check_state

WITH_DATA = app(more="volumes: ['data:/data']") + "volumes: {data: {}}\n"
SHARING = "x-stackd: {shared_names: [shop_default]}\n"


async def apply(manager, text=WITH_DATA, name="pr", preview=HOUR, caller=ANN, **options):
    """Deploy a stack, by default as a preview, and return the refusal if there is one."""
    await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
    request = ApplyRequest(stacks=(load(text, name=name).spec,), files=("shop.yaml",), preview_ns=preview, **options)
    try:
        await manager.calls.call(APPLY, request, caller)
    except StackdError as error:
        return error
    return await manager.settle()


def volumes(manager):
    """Return whether each volume is being deleted, by its name without a preview's ID."""
    assert check_state(manager.view) == []
    return {copy.name.partition("-")[0] + "-ID" * ("-" in copy.name): copy.removing for copy in manager.view.volumes.values()}


def test_preview_stack_runs_beside_the_original_stack_on_a_free_port_and_without_backups():
    text = app(more="ports: ['8080:80'], volumes: ['data:/data'], x-stackd: {backup: {schedule: '0 3 * * *'}}")

    async def story(manager):
        for name, preview in (("shop", 0), ("pr", HOUR)):
            assert await apply(manager, text + "volumes: {data: {}}", name, preview) is None
        (port,) = manager.view.endpoints.get(manager.service("pr_web").id).ports
        preview, original = (await manager.calls.call(STACKS, Empty(), ANN)).items
        assert (port.published != 8080, manager.service("pr_web").settings.backup) == (True, None)
        assert (preview.preview.urls, original.preview) == ((f"http://localhost:{port.published}",), None)

    play(story)


def test_applying_again_extends_a_preview_and_keeps_its_tasks_and_volume():
    async def story(manager):
        await apply(manager)
        tasks = list(manager.tasks("pr_web"))
        await asyncio.sleep(3000)
        await apply(manager)
        await asyncio.sleep(3000)
        assert (list(manager.tasks("pr_web")), volumes(manager)) == (tasks, {"pr_data-ID": False})
        await asyncio.sleep(700)
        assert (len(manager.view.stacks), volumes(manager)) == (0, {"pr_data-ID": True})

    play(story)


def test_a_new_leader_removes_a_preview_when_its_time_is_up():
    async def story():
        async with LiveManager().running() as first:
            await apply(first)
        async with LiveManager(first.log).running() as second:
            await asyncio.sleep(3500)
            assert "pr" in second.view.stacks
            await asyncio.sleep(200)
            assert ("pr" in second.view.stacks, volumes(second)) == (False, {"pr_data-ID": True})

    run(story())


def test_removing_a_preview_stack_deletes_only_its_own_volumes_once_its_tasks_have_stopped():
    async def story(manager):
        await apply(manager, preview=0)
        await manager.calls.call(REMOVE_STACK, NameRequest(name="pr"), ANN)
        await apply(manager)
        await apply(manager, WITH_DATA.replace("data", "other"))
        manager.node_works = False
        await manager.calls.call(REMOVE_STACK, NameRequest(name="pr"), ANN)
        assert not volumes(manager)["pr_other-ID"]
        manager.node_works = True
        await manager.until(lambda: not len(manager.view.services))
        assert volumes(manager) == {"pr_data": False, "pr_data-ID": True, "pr_other-ID": True}

    play(story)


def test_a_volume_that_another_stack_has_mounted_outlives_its_preview():
    async def story(manager):
        await apply(manager)
        (copy,) = manager.view.volumes.values()
        await apply(manager, WITH_DATA.replace("{}", f"{{external: true, name: {copy.name}}}"), "keeper", 0)
        await asyncio.sleep(3700)
        await manager.calls.call(REMOVE_STACK, NameRequest(name="keeper"), ANN)
        await manager.until(lambda: not len(manager.view.services))
        assert volumes(manager) == {"pr_data-ID": False}

    play(story)


def test_a_preview_and_an_ordinary_stack_never_replace_each_other_by_accident():
    async def story(manager):
        await apply(manager, name="shop", preview=0)
        await apply(manager)
        errors = [await apply(manager, name="shop", adopt=True), await apply(manager, preview=0)]
        assert [error.code for error in errors] == ["preview.conflict"] * 2
        await apply(manager, preview=0, adopt=True)
        await asyncio.sleep(7200)
        assert len(manager.view.stacks) == 2

    play(story)


@pytest.mark.parametrize(
    ("text", "options", "code"),
    [
        (app(more="volumes: ['/srv/shop:/data']"), {}, "preview.shared"),
        (WITH_DATA.replace("{}", "{name: orders}"), {}, "preview.shared"),
        (WITH_DATA.replace("{}", "{name: pr_data, external: true}"), {}, "preview.shared"),
        (WITH_DATA.replace("{}", "{driver_opts: {type: nfs, device: ':/shop'}}"), {}, "preview.shared"),
        (app() + "networks: {default: {name: shop}}", {}, "preview.shared"),
        (app(), {"preview": 91 * DAY}, "preview.time.bad"),
        (app(), {"preview": -1}, "preview.time.bad"),
    ],
)
def test_a_preview_that_cannot_be_isolated_is_refused(text, options, code):
    async def story(manager):
        error = await apply(manager, text, **options)
        assert (getattr(error, "problems", [error])[0].code, len(manager.view.stacks)) == (code, 0)

    play(story)


def test_the_plan_of_a_preview_ends_before_it_expires_and_warns_of_an_external_network():
    async def story(manager):
        await apply(manager, app(), "shop", 0)
        stack = load(app() + SHARING + "networks: {default: {external: true, name: shop_default}}", name="pr").spec
        return await manager.calls.call(PLAN, PlanRequest(stacks=(stack,), files=("a.yaml",), preview_ns=10**9), ANN)

    plan = play(story)
    assert [(one.action, one.blocked) for one in plan.services] == [("create", "")]
    assert any("joins the network shop_default" in one.message for one in plan.warnings)


def test_a_user_who_is_limited_to_previews_can_create_see_and_remove_one():
    limit = StackLimit(stacks=("shop-pr-*",))
    ci = Caller(principal=Principal(kind=PrincipalKind.CERTIFICATE, name="ci"), role=UserRole.DEPLOYER, limit=limit)
    text = app(more="ports: ['8080:80'], volumes: ['data:/data']") + "volumes: {data: {}}"

    async def story(manager):
        await apply(manager, text, "shop", 0)
        await manager.writer.execute(PutUser(name="ci", role=ci.role, principal=ANN.principal, limit=limit))
        assert await apply(manager, text, "shop-pr-7", caller=ci, environment="preview") is None
        (stack,) = (await manager.calls.call(STACKS, Empty(), ci)).items
        assert stack.preview.urls
        await manager.calls.call(REMOVE_STACK, NameRequest(name="shop-pr-7"), ci)
        await manager.until(lambda: len(manager.view.services) == 1)
        assert volumes(manager) == {"shop_data": False, "shop-ID": True}

    play(story)


async def remove(manager, name="pr"):
    """Remove a stack, and return the ID of its last revision."""
    revision = manager.view.stacks.get(name).revision
    await manager.calls.call(REMOVE_STACK, NameRequest(name=name), ANN)
    await manager.until(lambda: not manager.view.services_of_stack(name))
    return revision


@pytest.mark.parametrize(("earlier", "now"), [(HOUR, None), (HOUR, HOUR), (HOUR, 0), (0, HOUR)])
def test_rollback_is_refused_between_a_preview_and_another_stack_with_the_same_name(earlier, now):
    async def story(manager):
        await apply(manager, preview=earlier)
        revision = await remove(manager)
        if now is not None:
            await apply(manager, preview=now)
        with pytest.raises(StackdError) as raised:
            await manager.calls.call(ROLLBACK_REVISION, RollbackRevisionRequest(revision=revision), ANN)
        assert raised.value.code == "preview.conflict"

    play(story)


@pytest.mark.parametrize(
    ("earlier", "now", "is_same"), [(HOUR, HOUR, True), (HOUR, HOUR, False), (HOUR, 0, False), (0, HOUR, False)]
)
def test_failed_preview_deployment_is_reverted_only_to_a_revision_of_the_same_preview_stack(earlier, now, is_same):
    async def story(manager):
        await apply(manager, preview=earlier)
        if not is_same:
            await remove(manager)
        stack = load(WITH_DATA.replace("app:1", "bad"), name="pr").spec
        await manager.calls.call(APPLY, ApplyRequest(stacks=(stack,), files=("a.yaml",), preview_ns=now, reverts=True), ANN)
        await manager.until(lambda: all(row.finished_at for row in manager.view.revisions.values()))
        await asyncio.sleep(5)
        return manager.view.specs.get(manager.service("pr_web").spec).spec.container.image

    assert play(story, FaultyNode()) == ("app:1" if is_same else "bad")


def test_previews_that_are_applied_together_keep_their_own_volumes():
    async def story(manager):
        for name in "ab":
            await apply(manager, name=name)
        stacks = tuple(load(WITH_DATA, name=name).spec for name in "ab")
        return await manager.calls.call(APPLY, ApplyRequest(stacks=stacks, files=("shop.yaml",) * 2, preview_ns=HOUR), ANN)

    assert not play(story).changed


def routed(host, path="/"):
    return app(more=f"x-stackd: {{route: {{host: {host}, path: {path}, port: 80}}}}")


def labelled(host, *labels):
    found = (f"routers.r.rule=Host(`{host}`)", "services.r.loadbalancer.server.port=80", *labels)
    return app(more=f"deploy: {{labels: {[f'traefik.http.{one}' for one in found]}}}")


@pytest.mark.parametrize(
    ("text", "is_shared"),
    [
        (routed("shop.test", "/api"), True),
        (labelled("shop.test", "routers.r.priority=99"), True),
        (labelled("previews.test", "routers.r.priority=99"), True),
        (routed("previews.test", "/7"), False),
        (routed("pr.shop.test"), False),
    ],
)
def test_a_preview_cannot_take_requests_from_another_stack(text, is_shared):
    async def story(manager):
        await apply(manager, labelled("shop.test"), "shop", 0)
        await apply(manager, labelled("previews.test"), "other")
        error = await apply(manager, text)
        assert (error and error.code) == ("preview.shared" if is_shared else None)

    play(story)


@pytest.mark.parametrize("copy", [{}, {"preview": 0, "environment": "staging"}])
def test_copy_of_a_stack_does_not_make_the_proxy_middleware_names_of_the_original_ambiguous(copy):
    async def story(manager):
        await apply(manager, labelled("blog.test", "routers.r.middlewares=lan"), "blog", 0)
        await apply(manager, labelled("shop.test", "middlewares.lan.ipallowlist.sourcerange=10.0.0.0/8"), "shop", 0)
        assert await apply(manager, labelled("pr.test", "middlewares.lan.ipallowlist.sourcerange=0.0.0.0/0"), **copy) is None
        (route,) = RouteResolver(manager.view).routes(manager.service("blog_web"))
        assert (route.problem, route.rules.restricts_access) == (None, True)

    play(story)


def test_a_preview_does_not_repeat_the_fixed_addresses_of_its_original():
    async def story(manager):
        await apply(manager, app() + "networks: {default: {ipam: {config: [{subnet: 10.9.0.0/24}]}}}", "shop", 0)
        shared = SHARING + "networks: {lan: {external: true, name: shop_default}}"
        error = await apply(manager, app(more="networks: {lan: {ipv4_address: 10.9.0.9}}") + shared)
        assert error.code == "preview.shared"
        assert await apply(manager, app(more="mac_address: '02:00:00:00:00:01'")) is None
        assert [one.mac_address for one in manager.view.specs.get(manager.service("pr_web").spec).spec.networks] == [""]

    play(story)


@pytest.mark.parametrize("environment", ["", "staging"])
def test_stack_copy_with_a_suffix_but_no_environment_may_not_share_a_volume_with_the_original(environment):
    async def story(manager):
        text = WITH_DATA.replace("{}", "{name: orders}")
        await apply(manager, text, "shop", 0, environment=environment)
        return await apply(manager, text, "shop-b", 0, environment=environment, suffix="-b")

    assert play(story).code == "environment.shared"


def test_the_plan_warns_before_an_existing_stack_becomes_production():
    async def story(manager):
        await apply(manager, name="shop", preview=0)
        request = PlanRequest(stacks=(load(WITH_DATA, name="shop").spec,), files=("shop.yaml",), environment="production")
        return await manager.calls.call(PLAN, request, ANN)

    assert any("--suffix -production" in one.hint for one in play(story).warnings)

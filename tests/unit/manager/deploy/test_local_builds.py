"""Tests that a release records the IDs of an image that exists only on nodes, and treats its tag like a registry's."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from stackd.api.control.actions import PLAN_ACTION, RUN_ACTION, Action, ActionRequest
from stackd.api.control.releases import ROLLBACK_STACK, RollbackStackRequest
from stackd.api.control.runs import RUN_COMMAND, START_RUN, RunCommandRequest, RunRequest
from stackd.api.control.service import (
    APPLY,
    ROLLBACK,
    SET_STOPPED,
    STATUS,
    UPDATE,
    ApplyRequest,
    NameRequest,
    SetStoppedRequest,
    UpdateRequest,
)
from stackd.api.rpc.method import Empty
from stackd.base.ids import NodeId
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel, SetLogin
from stackd.engine.state.values import SealedLogin
from stackd.images.reference import DEFAULT_REGISTRY, kept_ids
from stackd.manager.images.retention import retained_images
from stackd.spec.stack import ServiceSettings, StackSpec
from tests.support.builders.live_manager import ANN, NODE, LiveManager, play
from tests.support.builders.planned_source import PlannedSource
from tests.support.builders.spec import load
from tests.unit.manager.deploy.image_tags_support import a_service, shop
from tests.unit.manager.deploy.local_builds_support import NEW, OLD, TAG, build

NEWEST = "sha256:" + "c" * 64
OTHER = NodeId("other")


def app(release: int = 1, pull_policy: str = "") -> StackSpec:
    return shop(a_service(image=TAG, env=(f"RELEASE={release}",), pull_policy=pull_policy))


def recorded(manager: LiveManager, name: str = "shop_web") -> dict[str, str]:
    return dict(manager.view.specs[manager.service(name).submitted.spec].spec.container.local_ids)


async def ready(manager: LiveManager) -> None:
    await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
    manager.local_images.add(TAG)
    build(manager, OLD)


async def refresh(manager: LiveManager, stack: StackSpec) -> bool:
    """Run `apply --resolve-image always`, and return True if it replaces the tasks."""
    request = ApplyRequest(stacks=(stack,), files=("stack.yaml",), refreshes_images=True)
    before = manager.service().spec
    await manager.calls.call(APPLY, request, ANN)
    return manager.service().submitted.spec != before


async def is_told_of_moved_tag(manager: LiveManager, stack: StackSpec) -> bool:
    return any("has moved to a newer image" in warning.message for warning in (await manager.plan(stack)).warnings)


@pytest.mark.parametrize("pull_policy", ["", "never"])
def test_rebuilt_image_is_reported_and_deployed_by_the_next_change(pull_policy: str) -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.apply(app(1, pull_policy))
        assert not await is_told_of_moved_tag(manager, app(1, pull_policy))
        build(manager, NEW)
        assert await is_told_of_moved_tag(manager, app(1, pull_policy))
        assert [newer.image for newer in (await manager.calls.call(STATUS, Empty(), ANN)).newer_images] == [TAG]
        assert not (await manager.apply(app(1, pull_policy))).changed
        assert recorded(manager) == {NODE: OLD}
        (planned,) = (await manager.plan(app(2, pull_policy))).services
        assert f"({OLD[:19]} -> {NEW[:19]})" in planned.moved_tag
        assert [(change.before, change.after) for change in planned.changes if change.field == "container.image"] == [
            (OLD, NEW)
        ]
        await manager.apply(app(2, pull_policy))
        assert recorded(manager) == {NODE: NEW}
        assert kept_ids(retained_images(manager.view)) == {OLD, NEW}

    play(story)


def test_node_that_gains_the_image_or_is_silent_replaces_no_task() -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.apply(app())
        build(manager, NEW, OTHER)
        assert not await refresh(manager, app())
        del manager.node_images[NODE]
        assert not await refresh(manager, app())
        await manager.apply(app(2))
        assert recorded(manager) == {NODE: OLD, OTHER: NEW}

    play(story)


def test_service_without_a_recorded_build_is_replaced_only_once_its_image_is_rebuilt() -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.calls.call(APPLY, ApplyRequest(stacks=(app(),), files=("stack.yaml",), as_written=True), ANN)
        build(manager, OLD, running=OLD)
        assert not await is_told_of_moved_tag(manager, app())
        assert not await refresh(manager, app())
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", image=TAG), ANN)
        assert recorded(manager) == {}
        build(manager, NEW, running=OLD)
        assert await is_told_of_moved_tag(manager, app())
        assert await refresh(manager, app())
        assert recorded(manager) == {NODE: NEW}

    play(story)


def test_services_of_a_stack_follow_a_local_tag_together_unless_pinned() -> None:
    def stack(release: int) -> StackSpec:
        pinned = replace(a_service("pinned", TAG, env=(f"RELEASE={release}",)), settings=ServiceSettings(pin_image=True))
        return shop(*app(release).services, a_service("worker", TAG), pinned)

    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.apply(stack(1))
        build(manager, NEW)
        await manager.apply(stack(2))
        assert [recorded(manager, f"shop_{name}")[NODE] for name in ("web", "worker", "pinned")] == [NEW, NEW, OLD]

    play(story)


@pytest.mark.parametrize("is_pulled", [False, True])
def test_failed_lookup_records_an_image_that_a_worker_has_built_but_not_a_pulled_one(is_pulled: bool) -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        manager.registry_errors[TAG] = "denied"
        login = SealedLogin(registry=DEFAULT_REGISTRY, sealed=b"x", created_at=0)
        await manager.submit(SetLogin(registry=DEFAULT_REGISTRY, login=login, principal=ANN.principal))
        build(manager, OLD, is_pulled=is_pulled)
        await manager.apply(app())
        assert recorded(manager) == ({} if is_pulled else {NODE: OLD})
        problems = (await manager.calls.call(STATUS, Empty(), ANN)).problems
        assert [one.level for one in problems if one.kind == "image"] == ["act" if is_pulled else "know"]

    play(story)


def test_another_tag_or_a_registrys_digest_ends_the_record() -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.apply(shop(*app().services, a_service("worker", TAG)))
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_worker", image="app:2", as_written=True), ANN)
        manager.local_images.clear()
        manager.registry[TAG] = NEW
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", image=TAG), ANN)
        assert recorded(manager) == recorded(manager, "shop_worker") == {}

    play(story)


def from_file(extension: str = "", release: int = 1, keys: str = "") -> StackSpec:
    web = f"image: '{TAG}', environment: [RELEASE={release}], {keys}"
    return load(f"name: shop\nx-stackd: {{{extension}}}\nservices: {{web: {{{web}}}}}").spec


async def restart(manager: LiveManager) -> None:
    await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", force=True), ANN)
    await asyncio.sleep(60)


async def change_variable(manager: LiveManager) -> None:
    await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", env_add=("A=b",)), ANN)


async def stop_and_start(manager: LiveManager) -> None:
    for stopped in (True, False):
        await manager.calls.call(SET_STOPPED, SetStoppedRequest(stacks=("shop",), stopped=stopped), ANN)
        await asyncio.sleep(60)


async def restart_in_dashboard(manager: LiveManager) -> None:
    request = ActionRequest(action=Action.RESTART, stack="shop")
    plan = await manager.calls.call(PLAN_ACTION, request, ANN)
    await manager.calls.call(RUN_ACTION, replace(request, plan=plan.digest), ANN)


async def kept_builds(manager: LiveManager) -> list[str]:
    return [kept.message for kept in (await manager.calls.call(STATUS, Empty(), ANN)).kept_builds]


@pytest.mark.parametrize("command", [None, restart, change_variable, stop_and_start, restart_in_dashboard])
@pytest.mark.parametrize(("extension", "expected"), [("", NEW), ("pin_image: true", OLD)], ids=["default", "written"])
def test_a_command_takes_the_new_build_or_says_that_it_is_pinned(extension, expected, command) -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        request = ApplyRequest(stacks=(from_file(extension),), files=("shop.yaml",))
        await manager.calls.call(APPLY, request, ANN)
        await manager.settle()
        build(manager, NEW)
        await (command(manager) if command else manager.apply(from_file(extension, 2)))
        await manager.settle()
        assert recorded(manager) == {NODE: expected}
        assert ["pin_image" in message for message in await kept_builds(manager)] == [True] * (expected == OLD)

    play(story)


@pytest.mark.parametrize("by_restart", [False, True])
@pytest.mark.parametrize(
    "rollback",
    [(ROLLBACK, NameRequest(name="shop_web")), (ROLLBACK_STACK, RollbackStackRequest(stack="shop"))],
    ids=["service", "stack"],
)
def test_restarts_keep_a_rollback_until_the_next_build(rollback, by_restart) -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.apply(app())
        await asyncio.sleep(60)
        build(manager, NEW)
        await (restart(manager) if by_restart else manager.apply(app(2)))
        await asyncio.sleep(60)
        assert recorded(manager) == {NODE: NEW}
        await manager.calls.call(*rollback, ANN)
        for _ in range(3):
            await restart(manager)
            assert recorded(manager) == {NODE: OLD}
        assert await kept_builds(manager) == [f"shop_web keeps an older build of {TAG}: the newer build was rolled back"]
        build(manager, NEWEST)
        await restart(manager)
        assert recorded(manager) == {NODE: NEWEST}

    play(story)


def test_a_restart_follows_a_tag_that_was_moved_back_and_is_no_manual_change() -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.apply(app())
        for image_id in (NEW, OLD, NEW):
            build(manager, image_id)
            await restart(manager)
            assert recorded(manager) == {NODE: image_id}
        restarted = manager.service().spec
        await manager.apply(app())
        assert manager.service().spec == restarted

    play(story)


def test_a_one_off_command_and_a_job_that_is_started_by_hand_take_the_new_build() -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.apply(from_file(keys="deploy: {mode: replicated-job}, x-stackd: {run: by-hand}"))
        build(manager, NEW)
        request = RunCommandRequest(name="shop_web", command=("migrate",), detached=True)
        pieces = [piece async for piece in manager.calls.stream(RUN_COMMAND, request, ANN)]
        assert (recorded(manager, pieces[0].task), recorded(manager)) == ({NODE: NEW}, {NODE: OLD})
        await manager.calls.call(START_RUN, RunRequest(name="shop_web"), ANN)
        assert recorded(manager) == {NODE: NEW}
        assert [task.spec for task in manager.tasks()] == [manager.service().spec]

    play(story)


def test_a_source_keeps_the_build_of_a_restart_and_takes_the_next_with_a_change() -> None:
    def files(release: int) -> dict[str, str]:
        return {"shop.yaml": f"services: {{web: {{image: '{TAG}', user: '{release}'}}}}"}

    async def story(manager: LiveManager) -> None:
        source = await PlannedSource(manager).add()
        await ready(manager)
        await source.push(files(1))
        build(manager, NEW)
        await restart(manager)
        restarted = manager.service().spec
        build(manager, NEWEST)
        for others in ({}, {"blog.yaml": "services: {web: {image: blog}}"}):
            await source.push(others)
            assert (recorded(manager), manager.service().spec) == ({NODE: NEW}, restarted)
        await source.push(files(2))
        assert recorded(manager) == {NODE: NEWEST}

    play(story)

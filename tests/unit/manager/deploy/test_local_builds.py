"""Tests that a release records the IDs of an image that exists only on nodes, and treats its tag like a registry's."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.api.agent.messages import LocalImage, LocalImagesReport
from stackd.api.control.service import APPLY, STATUS, UPDATE, ApplyRequest, UpdateRequest
from stackd.api.rpc.method import Empty
from stackd.base.ids import NodeId
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel
from stackd.engine.slots.slots import is_live
from stackd.images.reference import kept_ids
from stackd.manager.images.retention import retained_images
from stackd.spec.stack import ServiceSettings, StackSpec
from tests.support.builders.live_manager import ANN, NODE, LiveManager, play
from tests.unit.manager.deploy.test_image_tags import a_service, shop

TAG = "app:latest"
OLD = "sha256:" + "a" * 64
NEW = "sha256:" + "b" * 64
OTHER = NodeId("other")


def app(release: int = 1, pull_policy: str = "") -> StackSpec:
    return shop(a_service(image=TAG, env=(f"RELEASE={release}",), pull_policy=pull_policy))


def build(manager: LiveManager, image_id: str, node: NodeId = NODE, *, running: str = "", is_pulled: bool = False) -> None:
    """Give a node an image under TAG. Its present tasks run the image `running`."""
    tasks = tuple((task, running) for task in manager.view.tasks if running)
    image = LocalImage(tag=TAG, id=image_id, is_pulled=is_pulled)
    manager.node_images[node] = LocalImagesReport(images=(image,), task_images=tasks)


def recorded(manager: LiveManager, name: str = "shop_web") -> dict[str, str]:
    return dict(manager.view.specs[manager.service(name).submitted.spec].spec.container.local_ids)


async def ready(manager: LiveManager, level: int = FEATURE_LEVEL) -> None:
    await manager.submit(RaiseLevel(level=level))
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


def test_task_with_a_recorded_image_runs_on_a_node_of_an_earlier_release() -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager)
        await manager.apply(app())
        assert recorded(manager)
        assert [task.node_id for task in manager.view.tasks.values() if is_live(task)] == [NODE]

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


def test_service_from_before_the_upgrade_is_replaced_only_once_its_image_is_rebuilt() -> None:
    async def story(manager: LiveManager) -> None:
        await ready(manager, level=8)
        await manager.apply(app())
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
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
        build(manager, OLD, is_pulled=is_pulled)
        await manager.apply(app())
        assert recorded(manager) == ({} if is_pulled else {NODE: OLD})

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

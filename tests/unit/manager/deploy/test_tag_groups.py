"""Tests which services of a stack file take a new image when its tag moves, and what is said about those that stay."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from stackd.api.control.releases import ROLLBACK_STACK, RollbackStackRequest
from stackd.api.control.service import (
    APPLY,
    PLAN,
    STATUS,
    UPDATE,
    ApplyRequest,
    ApplyResponse,
    PlanRequest,
    UpdateRequest,
)
from stackd.api.rpc.method import Empty
from stackd.api.views import PlanView
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel, ReportTasks
from stackd.engine.state.draft import Draft
from stackd.engine.state.images.image_pins import describe_data
from stackd.engine.state.status import Holder, Volume
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.tag_lookups import TagLookup
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name
from stackd.manager.sources.deciding.drift_correction import repair_command
from stackd.spec.stack import StackSpec
from tests.support.builders.live_manager import ANN, NODE, LiveManager
from tests.support.builders.live_manager import play as play_on
from tests.support.builders.planned_source import PlannedSource
from tests.support.builders.spec import load
from tests.unit.manager.deploy.local_builds_support import NEW, OLD, TAG, build

DATA = "volumes: ['data:/data']"
JOB = "deploy: {mode: replicated-job}"
CHANGE = "environment: [A=1]"
APPLICATION = {"web": "", "migrate": JOB, "worker": DATA}
ENVIRONMENTS = "environments: {staging: {}, production: {}}"
NAMES = "shop_migrate, shop_web, shop_worker"
STAYS = f"the tag {TAG} has moved to a newer image, which is not deployed to {NAMES}: shop_worker keeps data in /data"


class JobManager(LiveManager):
    """A manager whose node completes each job that it has started."""

    def _operate(self, task_id: str) -> None:
        task, status = self.view.tasks.get(task_id), self.view.statuses.get(task_id)
        if self.node_works and task and status and status.state is TaskState.RUNNING and task.desired is TaskState.COMPLETE:
            done = replace(status, state=TaskState.COMPLETE, exit_code=0)
            self._group.create_task(self._report(ReportTasks(node_id=NODE, statuses=(done,))))
        else:
            super()._operate(task_id)


def play(story) -> None:
    play_on(story, manager=JobManager())


def text(**services: str) -> str:
    """Return a stack file whose services have these further keys, and run TAG unless the keys begin with another image."""
    keys = {name: more if more.startswith("image") else f"image: '{TAG}', {more}" for name, more in services.items()}
    return "volumes: {data: {}}\nservices:\n" + "".join(f"  {name}: {{{more}}}\n" for name, more in keys.items())


def shop(**services: str) -> StackSpec:
    return load(f"name: shop\n{text(**services)}").spec


def builds(manager: LiveManager, stack: str = "shop") -> dict[str, str]:
    """Return the digest or the local image ID of each service, by short name."""
    found = {}
    for service in manager.view.services_of_stack(stack):
        container = manager.view.specs[service.submitted.spec].spec.container
        found[service.name.removeprefix(f"{stack}_")] = container.digest or dict(container.local_ids).get(NODE, "")
    return found


def push(manager: LiveManager, image: str) -> None:
    manager.registry[TAG] = image


def rebuild(manager: LiveManager, image: str) -> None:
    manager.local_images.add(TAG)
    build(manager, image)


registry_or_node = pytest.mark.parametrize("move", [push, rebuild])


async def apply(manager: LiveManager, stack: StackSpec, **options: bool) -> ApplyResponse:
    request = ApplyRequest(stacks=(stack,), files=("shop.yaml",), **{"follows_tags": True} | options)
    response = await manager.calls.call(APPLY, request, ANN)
    await asyncio.sleep(60)
    return response


async def plan(manager: LiveManager, stack: StackSpec, **options: bool) -> PlanView:
    request = PlanRequest(stacks=(stack,), files=("shop.yaml",), **{"follows_tags": True} | options)
    return await manager.calls.call(PLAN, request, ANN)


async def deploy_and_move(manager: LiveManager, stack: StackSpec, move=push) -> None:
    await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
    move(manager, OLD)
    await apply(manager, stack)
    move(manager, NEW)


async def commit_and_move(manager: LiveManager, move=push, **services: str) -> PlannedSource:
    source = await PlannedSource(manager).add()
    source._tags = manager.tags  # as in a daemon, `status` then knows the source's lookups
    move(manager, OLD)
    await source.push({"shop.yaml": text(**services)})
    move(manager, NEW)
    return source


@pytest.mark.parametrize(
    ("keys", "data"),
    [
        ("", ""),
        (DATA, "keeps data in /data"),
        ("volumes: ['/srv/shop:/data']", "keeps data in /data"),
        ("volumes: ['/data']", "keeps data in /data"),
        ("volumes: ['data:/data:ro']", ""),
        ("tmpfs: [/data]", ""),
        ("volumes: ['/var/run/docker.sock:/var/run/docker.sock', '/etc/localtime:/etc/localtime']", ""),
        ("volumes: ['data:/var/log/nginx', '/srv/cache:/app/cache']", ""),
        ("volumes: ['data:/app/logs'], x-stackd: {volumes: {logs_and_caches: data}}", "keeps data in /app/logs"),
        ("volumes: ['data:/app/logs', '/srv/shop:/data']", "keeps data in /data"),
        (f"{DATA}, x-stackd: {{volumes: {{shared: [/data]}}}}", ""),
        ("volumes: ['data:/app/uploads', '/srv/media:/app/media/']", ""),
        ("volumes: ['data:/app/uploads'], environment: [DB=/app/uploads/shop.db]", "keeps data in /app/uploads"),
        ("image: 'postgres:16'", "is a database"),
        ("command: [redis-server]", "is a database"),
    ],
)
def test_data_is_what_a_service_writes_except_logs_caches_shared_mounts_and_uploads(keys: str, data: str) -> None:
    async def story(manager: LiveManager) -> None:
        (service,) = shop(web=keys).services
        assert describe_data(manager.view, None, service.settings, service.task) == data

    play(story)


@pytest.mark.parametrize(("target", "data"), [("/store", "keeps data in /store"), ("/var/cache/nginx", "")])
def test_an_anonymous_volume_that_a_node_has_reported_is_data(target: str, data: str) -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(load(f"name: shop\nx-stackd: {{dialect: compose}}\n{text(web='')}").spec)
        service = manager.service()
        name = kept_volume_name(service.id, service.name, 1, target)
        draft = Draft(manager.view, manager.view.now, None)
        draft.put(Volume(name=name, node_id=NODE, holders=(Holder(service=service.name, slot=1),), target=target))
        assert describe_data(draft, service, service.settings, manager.view.specs[service.spec].spec) == data

    play(story)


@pytest.mark.parametrize(("volumes", "expected"), [(("/store",), OLD), (("/var/cache/nginx",), NEW), (None, NEW)])
def test_the_node_is_asked_for_the_volumes_of_an_image_only_when_its_tag_has_moved(volumes, expected: str) -> None:
    async def story(manager: LiveManager) -> None:
        asked = []

        async def find_volumes(service: str) -> tuple[str, ...] | None:
            asked.append(service)
            return volumes

        manager.tags._find_volumes = find_volumes
        await deploy_and_move(manager, shop(web=""))
        push(manager, OLD)
        await apply(manager, shop(web=""))
        assert asked == []
        push(manager, NEW)
        warnings = (await plan(manager, shop(web=""))).warnings
        assert any("shop_web keeps data in /store" in warning.message for warning in warnings) == (expected == OLD)
        await apply(manager, shop(web=""))
        assert builds(manager) == {"web": expected}

    play(story)


@registry_or_node
@pytest.mark.parametrize("change", ["", f", {CHANGE}"])
@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ("user: a", NEW),
        ("volumes: ['data:/app/uploads']", NEW),
        (DATA, OLD),
        ("x-stackd: {pin_image: true}", OLD),
        (f"{DATA}, x-stackd: {{pin_image: false}}", NEW),
    ],
)
def test_apply_follows_a_tag_unless_the_service_has_data_and_pin_image_wins(keys, expected, change, move) -> None:
    async def story(manager: LiveManager) -> None:
        await deploy_and_move(manager, shop(web=keys), move)
        stack = shop(web=keys + change)
        for brief in (False, True):
            planned = await plan(manager, stack, brief=brief)
            assert [bool(service.moved_tag) for service in planned.services] == [expected == NEW]
            assert any("is not deployed" in warning.message for warning in planned.warnings) == (expected == OLD)
            assert any("back up" in warning.hint for warning in planned.warnings) == ("false" in keys)
        await apply(manager, stack)
        assert builds(manager) == {"web": expected}

    play(story)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"refreshes_images": True}, {"same": NEW, "changed": NEW, "data": NEW}),
        ({}, {"same": OLD, "changed": NEW, "data": OLD}),
        ({"as_written": True}, {"same": OLD, "changed": "", "data": OLD}),
    ],
    ids=["always", "changed", "never"],
)
def test_resolve_image_wins(options: dict[str, bool], expected: dict[str, str]) -> None:
    def stack(change: str) -> StackSpec:
        return shop(same="image: a", changed=f"image: b, {change}", data=f"image: c, {DATA}, {change}")

    async def story(manager: LiveManager) -> None:
        manager.registry = dict.fromkeys("abc", OLD)
        await deploy_and_move(manager, stack(""))
        manager.registry = dict.fromkeys("abc", NEW)
        await apply(manager, stack(CHANGE), follows_tags=False, **options)
        assert builds(manager) == expected

    play(story)


@registry_or_node
def test_applying_again_changes_nothing_and_reruns_no_job_until_the_tag_moves(move) -> None:
    async def story(manager: LiveManager) -> None:
        await deploy_and_move(manager, stack := shop(web="", migrate=JOB, queue=""), move)
        move(manager, OLD)
        tasks = set(manager.view.tasks)
        response = await apply(manager, stack)
        assert (response.changed, response.warnings, set(manager.view.tasks)) == (False, (), tasks)
        move(manager, NEW)
        await apply(manager, stack)
        assert (set(builds(manager).values()), manager.service("shop_migrate").iteration) == ({NEW}, 2)
        assert not (await apply(manager, stack)).changed

    play(story)


@pytest.mark.parametrize("is_slow", [False, True])
def test_a_registry_that_is_down_or_slow_keeps_the_running_build(is_slow: bool) -> None:
    async def hang(image: str) -> TagLookup:
        await asyncio.sleep(3600)
        return TagLookup(image=image, digest=NEW)

    async def story(manager: LiveManager) -> None:
        await deploy_and_move(manager, stack := shop(web="", migrate=JOB))
        manager.registry_errors[TAG] = "unreachable"
        if is_slow:
            manager.tags._resolve = hang
        response = await apply(manager, stack)
        assert (response.changed, set(builds(manager).values())) == (False, {OLD})
        assert ["deployed before stays in use" in warning.message for warning in response.warnings] == [True]

    play(story)


def test_no_task_is_replaced_only_to_record_a_digest_and_apply_says_so() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        push(manager, OLD)
        await apply(manager, stack := shop(web=""), as_written=True)
        response = await apply(manager, stack)
        assert not response.changed
        assert ["no digest was recorded for shop_web" in warning.message for warning in response.warnings] == [True]
        await apply(manager, stack, refreshes_images=True)
        assert ((await apply(manager, stack)).warnings, builds(manager)) == ((), {"web": OLD})

    play(story)


@registry_or_node
@pytest.mark.parametrize("change", [{}, {"web": CHANGE}, {"added": ""}])
def test_services_that_share_a_tag_stay_with_one_that_has_data_until_the_hint_is_followed(change, move) -> None:
    async def story(manager: LiveManager) -> None:
        await deploy_and_move(manager, shop(**APPLICATION), move)
        stack = shop(**APPLICATION | change)
        warnings = [warning for warning in (await plan(manager, stack, brief=True)).warnings if TAG in warning.message]
        assert [(warning.message, "--resolve-image always" in warning.hint) for warning in warnings] == [(STAYS, True)]
        await apply(manager, stack)
        assert (set(builds(manager).values()), manager.service("shop_migrate").iteration) == ({OLD}, 1)
        await apply(manager, stack, refreshes_images=True)
        assert set(builds(manager).values()) == {NEW}

    play(story)


@pytest.mark.parametrize(
    ("services", "expected"),
    [
        ({"web": "", "worker": "x-stackd: {pin_image: true}"}, {"web": OLD, "worker": OLD}),
        ({"web": "", "worker": f"{DATA}, x-stackd: {{pin_image: false}}"}, {"web": NEW, "worker": NEW}),
        ({"web": "x-stackd: {pin_image: false},", "worker": DATA}, {"web": NEW, "worker": OLD}),
    ],
)
def test_only_a_written_pin_image_parts_the_services_of_a_tag(services, expected) -> None:
    async def story(manager: LiveManager) -> None:
        await deploy_and_move(manager, shop(**services))
        changed = shop(**services | {"web": f"{services['web']} {CHANGE}"})
        warnings = (await plan(manager, changed, follows_tags=False)).warnings
        is_parted = expected["web"] != expected["worker"]
        assert any("shop_worker keeps its build" in warning.message for warning in warnings) == is_parted
        await apply(manager, changed, follows_tags=False)
        assert builds(manager) == expected

    play(story)


def test_a_new_service_with_data_holds_nothing_back_and_another_stack_is_no_part_of_the_group() -> None:
    async def story(manager: LiveManager) -> None:
        await deploy_and_move(manager, shop(web=""))
        push(manager, OLD)
        await apply(manager, load(f"name: blog\n{text(web=DATA)}").spec)
        push(manager, NEW)
        await apply(manager, shop(web="", worker=DATA))
        assert (builds(manager), builds(manager, "blog")) == ({"web": NEW, "worker": NEW}, {"web": OLD})

    play(story)


def test_a_default_pin_is_no_part_of_the_definition() -> None:
    async def story(manager: LiveManager) -> None:
        stack = shop(web="")
        await deploy_and_move(manager, replace(stack, services=tuple(replace(web, loose_pins=()) for web in stack.services)))
        push(manager, OLD)
        assert not (await apply(manager, stack)).changed

    play(story)


@registry_or_node
def test_only_a_commit_that_changes_a_service_resolves_its_tag(move) -> None:
    async def story(manager: LiveManager) -> None:
        source = await commit_and_move(manager, move, web="", migrate=JOB, other="image: other")
        await source.sync(force=True)
        await source.push({"blog.yaml": text(web="")})
        await source.push({"shop.yaml": text(web="", migrate=JOB, other=f"image: other, {CHANGE}")})
        assert builds(manager) == {"web": OLD, "migrate": OLD, "other": ""}
        assert not any(service.moved_tag for service in (await plan(manager, shop(web="", migrate=JOB))).services)
        await source.push({"shop.yaml": text(web=CHANGE, migrate=JOB, other=f"image: other, {CHANGE}")})
        assert builds(manager) == {"web": NEW, "migrate": NEW, "other": ""}

    play(story)


@pytest.mark.parametrize("by_hand", [{"env_add": ("B=1",)}, {"image": "other:1"}])
@pytest.mark.parametrize("commit", [{}, {"shop.yaml": text(web="", migrate=JOB, other="image: other")}])
def test_undoing_drift_resolves_nothing(by_hand, commit) -> None:
    async def story(manager: LiveManager) -> None:
        source = await commit_and_move(manager, web="", migrate=JOB)
        deployed = manager.service().spec
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", override=True, as_written=True, **by_hand), ANN)
        await manager.settle()
        await source.push(commit)
        await source.sync(force=True)
        await manager.settle()
        assert (manager.service().spec, builds(manager)["migrate"]) == (deployed, OLD)

    play(story)


def test_a_rollback_restores_its_build_and_later_commits_leave_it() -> None:
    async def story(manager: LiveManager) -> None:
        source = await commit_and_move(manager, web="")
        await asyncio.sleep(60)
        await source.push({"shop.yaml": text(web=CHANGE)})
        push(manager, "sha256:" + "c" * 64)
        await manager.calls.call(ROLLBACK_STACK, RollbackStackRequest(stack="shop"), ANN)
        await manager.settle()
        await source.push({"blog.yaml": text(web="")})
        assert builds(manager) == {"web": OLD}

    play(story)


@registry_or_node
def test_after_a_commit_the_status_says_who_stays_and_its_command_moves_them_for_good(move) -> None:
    async def story(manager: LiveManager) -> None:
        source = await commit_and_move(manager, move, **APPLICATION)
        await source.push({"shop.yaml": text(**APPLICATION | {"web": CHANGE})})
        assert set(builds(manager).values()) == {OLD}
        kept = (await manager.calls.call(STATUS, Empty(), ANN)).kept_builds
        assert all(view.message.endswith("shop_worker keeps data in /data") for view in kept)
        (hint,) = {view.hint for view in kept}
        commands = hint.split("`")[1].split(" && ")
        assert commands == [f"stackd service update --override --image {TAG} {name}" for name in NAMES.split(", ")]
        for command in commands:
            await manager.calls.call(UPDATE, UpdateRequest(name=command.split()[-1], image=TAG, override=True), ANN)
            await manager.settle()
        await source.push({"blog.yaml": text(web="image: other")})
        await source.sync(force=True)
        assert set(builds(manager).values()) == {NEW}
        assert (await manager.calls.call(STATUS, Empty(), ANN)).kept_builds == ()

    play(story)


def test_a_pinned_service_does_not_wait_for_a_tag_that_its_registry_has_lost() -> None:
    async def story(manager: LiveManager) -> None:
        source = await commit_and_move(manager, web=DATA)
        manager.registry_errors[TAG] = "missing"
        await source.push({"shop.yaml": text(web=f"{DATA}, {CHANGE}")})
        container = manager.view.specs[manager.service().spec].spec.container
        assert (container.env, container.digest, manager.view.cluster.failed_lookups) == (("A=1",), OLD, ())

    play(story)


@pytest.mark.parametrize(("worker", "expected"), [("", NEW), (DATA, OLD)])
def test_a_promoted_stack_takes_the_digests_of_staging_unless_it_has_data(worker: str, expected: str) -> None:
    async def story(manager: LiveManager) -> None:
        async def release(web: str) -> None:
            await staging.push({"shop.yaml": text(web=web, worker=worker), ".stackd.yaml": ENVIRONMENTS})
            push(manager, "sha256:" + "c" * 64)
            production.files, production.commits = staging.files, staging.commits
            await asyncio.sleep(60)
            await production.push({})

        staging = await PlannedSource(manager, "staging").add(environment="staging", suffix="-staging")
        production = await PlannedSource(manager, "production").add(environment="production", after="staging")
        push(manager, OLD)
        await release("")
        assert builds(manager) == {"web": OLD, "worker": OLD}
        push(manager, NEW)
        await release(CHANGE)
        assert manager.view.specs[manager.service().spec].spec.container.env == ("A=1",)
        assert builds(manager) == builds(manager, "shop-staging") == {"web": expected, "worker": expected}

    play(story)


@pytest.mark.parametrize(
    ("services", "reason"),
    [
        ({"web": ""}, ""),
        ({"web": DATA}, "shop_web keeps data in /data"),
        ({"web": "", "worker": DATA}, "shop_worker keeps data in /data"),
        ({"web": "", "migrate": JOB}, "it moves only together with shop_migrate"),
        ({"web": "x-stackd: {pin_image: false}", "worker": DATA}, ""),
    ],
)
def test_a_restart_takes_a_new_local_build_only_for_a_service_without_data_that_has_its_tag_alone(services, reason) -> None:
    async def story(manager: LiveManager) -> None:
        await deploy_and_move(manager, shop(**services), rebuild)
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", force=True), ANN)
        kept = (await manager.calls.call(STATUS, Empty(), ANN)).kept_builds
        assert builds(manager)["web"] == (OLD if reason else NEW)
        assert [view.message.rpartition(": ")[2] for view in kept if view.service == "shop_web"] == [reason] * bool(reason)

    play(story)


def test_a_restart_takes_a_new_local_build_for_a_service_that_was_created_alone() -> None:
    async def story(manager: LiveManager) -> None:
        rebuild(manager, OLD)
        await apply(manager, load(f"name: web\n{text(web='')}").spec, alone=True)
        rebuild(manager, NEW)
        await manager.calls.call(UPDATE, UpdateRequest(name="web", force=True), ANN)
        assert builds(manager, "web") == {"web": NEW}

    play(story)


def test_healing_resolves_nothing() -> None:
    async def story(manager: LiveManager) -> None:
        await commit_and_move(manager, web="")
        deployed = manager.service().spec
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", env_add=("B=1",), override=True), ANN)
        await manager.settle()
        await manager.writer.execute(repair_command(manager.view, "main"))
        assert (manager.service().spec, builds(manager)) == (deployed, {"web": OLD})

    play(story)

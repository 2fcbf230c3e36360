"""Each planned step that would give up data in a container asks first, and its harmless twin doesn't."""

from __future__ import annotations

import asyncio
import re

import pytest
from msgspec.structs import replace

from stackd.api.control.actions import PLAN_ACTION, Action, ActionRequest
from stackd.api.control.objects import CREATE_SECRET, UPDATE_CONTENT, ContentRequest, FileRequest
from stackd.api.control.releases import ROLLBACK_STACK, RollbackStackRequest
from stackd.api.control.service import (
    APPLY,
    PAUSE,
    PLAN,
    ROLLBACK,
    SCALE,
    SET_STOPPED,
    UPDATE,
    ApplyRequest,
    NameRequest,
    PauseRequest,
    PlanRequest,
    ScaleRequest,
    SetStoppedRequest,
    UpdateRequest,
)
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel, ReportTasks
from stackd.engine.state.task_state import TaskState
from stackd.manager.deploy.retries import retry_stacks
from stackd.spec.stack import ExternalKind
from tests.support.builders.container_data import BESIDE_CODE, DATABASE, QUESTION, UPLOADS, report_running, write_data
from tests.support.builders.live_manager import ANN, NODE, play
from tests.support.builders.spec import load
from tests.unit.manager.control.docker_api_support import docker_request
from tests.unit.manager.deploy.local_builds_support import NEW, OLD, TAG, build

OLD_BUILD = "sha256:" + "1" * 64
NEW_BUILD = "sha256:" + "2" * 64
SECRET = "secrets: {key: {external: true}}"


def shop(more="", *, image="shop:1", key="web", rest="", others=""):
    text = f"services:\n  {key}: {{image: '{image}', {more}}}\n  {others}\n{rest}"
    return load(text, name="shop").spec


def with_volume(target, more="", **options):
    return shop(f"volumes: ['data:{target}'], {more}", rest="volumes: {data: {}}", **options)


def disposable(*paths):
    return f"x-stackd: {{volumes: {{disposable: [{', '.join(paths)}]}}}}"


def with_data(story, *folders, first=None):
    async def main(manager):
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await manager.calls.call(CREATE_SECRET, FileRequest(name="key", data=b"one"), ANN)
        manager.registry["shop:1"] = OLD_BUILD
        await manager.apply(first or shop())
        await write_data(manager, *folders)
        await story(manager)

    play(main)


async def question_of(call):
    """Return the error with which a call asks about data, or None if it passes."""
    try:
        await call
    except StackdError as error:
        if error.code != QUESTION:
            raise
        return error
    return None


async def apply(manager, stack, **options):
    """Plan and apply a stack. Both must ask or pass alike, and a question must change nothing."""
    request = {"stacks": (stack,), "files": ("shop.yaml",), "follows_tags": True, **options}
    plan = await manager.calls.call(PLAN, PlanRequest(**request), ANN)
    before = list(manager.view.services.values())
    question = await question_of(manager.calls.call(APPLY, ApplyRequest(**request), ANN))
    assert plan.refused == (question.message if question else "")
    if question:
        assert list(manager.view.services.values()) == before
    return question


CHANGES = {
    "release": (shop(image="shop:2"), "this release would drop"),
    "variable": (shop("environment: {LOG: debug}"), "this release would drop"),
    "volume elsewhere": (with_volume("/exports"), "this release would drop"),
    "other path is disposable": (shop(disposable("/var/shop/cache.db"), image="shop:2"), "this release would drop"),
    "other node": (shop("deploy: {placement: {constraints: [node.hostname == host2]}}"), "this release would drop"),
    "volume on another node": (
        with_volume("/var/shop", "deploy: {placement: {constraints: [node.hostname == host2]}}"),
        "this release would drop",
    ),
    "rename": (shop(key="app"), "it would not have under the name shop_app"),
    "rename with a release": (shop(key="app", image="shop:2"), "it would not have under the name shop_app"),
    "rename with a volume": (with_volume("/var/shop", key="app"), "it would not have under the name shop_app"),
    "second replica": (shop("deploy: {replicas: 2}"), "a second replica would not have"),
    "second replica with a volume": (with_volume("/var/shop", "deploy: {replicas: 2}"), "a second replica would not have"),
    "mode": (shop("deploy: {mode: global}"), "the change of its mode would drop"),
}

HARMLESS = {
    "unchanged": shop(),
    "settings": shop("deploy: {labels: {team: sales}, update_config: {delay: 3s}}"),
    "constraint that its node meets": shop("deploy: {placement: {constraints: [node.hostname == host1]}}"),
    "another service": shop(others="worker: {image: 'shop:1'}"),
    "volume": with_volume("/var/shop", image="shop:2"),
    "volume above": with_volume("/var", image="shop:2"),
    "disposable file": shop(disposable("/var/shop/orders.db"), image="shop:2"),
    "disposable folder": shop(disposable("/var"), image="shop:2"),
    "disposable rename": shop(disposable("/var/shop/orders.db"), key="app"),
    "disposable replicas": shop(f"deploy: {{replicas: 2}}, {disposable('/var/shop/orders.db')}"),
    "removal": shop(key="proxy", image="nginx:1"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_apply_asks_before_a_step_that_gives_up_data(change):
    stack, effect = CHANGES[change]

    async def story(manager):
        question = await apply(manager, stack)
        assert question.message == f"shop_web keeps the database /var/shop/orders.db, outside its volumes, which {effect}"

    with_data(story)


@pytest.mark.parametrize("change", HARMLESS)
def test_apply_lets_a_harmless_step_pass(change):
    async def story(manager):
        assert await apply(manager, HARMLESS[change]) is None

    with_data(story)


def test_moved_tag_asks_only_if_the_apply_would_follow_it():
    async def story(manager):
        before = manager.service()
        assert await apply(manager, shop()) is None
        manager.registry["shop:1"] = NEW_BUILD
        assert await apply(manager, shop())
        assert await apply(manager, shop(), follows_tags=False) is None
        assert manager.service() == before

    with_data(story)


def test_unchanged_apply_of_a_pinned_service_changes_nothing_although_its_tag_has_moved():
    async def story(manager):
        before = manager.service()
        manager.registry["shop:1"] = NEW_BUILD
        assert await apply(manager, with_volume("/data")) is None
        assert manager.service() == before
        assert await apply(manager, with_volume("/data"), refreshes_images=True)

    with_data(story, first=with_volume("/data"))


def test_values_that_admission_fills_in_are_no_change():
    stack = shop("secrets: [key]", rest=SECRET)

    async def story(manager):
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", force=True), ANN)
        await write_data(manager)
        assert await apply(manager, stack) is None

    with_data(story, first=stack)


def test_return_to_the_running_container_after_a_release_that_never_started_passes():
    start_first = "deploy: {update_config: {order: start-first, failure_action: pause}}"

    async def main(manager):
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await manager.apply(shop(start_first))
        await manager.settle()
        manager.node_works = False
        await manager.apply(shop(start_first, image="shop:2"))
        await write_data(manager)
        assert await apply(manager, shop(start_first, image="shop:3"))
        assert await apply(manager, shop(start_first)) is None

    play(main)


def test_retry_asks_if_the_old_container_has_got_data_since_the_release_failed():
    start_first = "deploy: {update_config: {order: start-first, failure_action: pause}}"

    async def main(manager):
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await manager.apply(shop(start_first))
        await manager.settle()
        manager.node_works = False
        await manager.apply(shop(start_first, image="shop:2"))
        new = max(manager.tasks(), key=lambda task: task.version)
        rejected = replace(manager.view.status_of(new.id), state=TaskState.REJECTED, error="no such image")
        await manager.submit(ReportTasks(node_id=NODE, statuses=(rejected,)))
        await write_data(manager)
        assert await apply(manager, shop(start_first, image="shop:2"))
        assert await question_of(retry_stacks(manager.writer, {"shop"}, ANN.principal))
        assert await question_of(manager.calls.call(PAUSE, PauseRequest(name="shop_web", resume=True), ANN))
        assert await apply(manager, with_volume("/var/shop", start_first, image="shop:2")) is None

    play(main)


async def stop(manager):
    await manager.calls.call(SET_STOPPED, SetStoppedRequest(stopped=True, services=("shop_web",)), ANN)


async def scale_to_zero(manager):
    await manager.calls.call(SCALE, ScaleRequest(name="shop_web", replicas=0), ANN)


async def crash_for_good(manager):
    manager.node_works = False
    await report_running(manager, state=TaskState.FAILED, exit_code=1)


@pytest.mark.parametrize("end", [stop, scale_to_zero, crash_for_good])
def test_service_without_a_running_task_is_asked_too(end):
    async def story(manager):
        await end(manager)
        await asyncio.sleep(600)
        assert not manager.running_tasks()
        assert await apply(manager, shop(image="shop:2"))
        assert await apply(manager, shop("deploy: {replicas: 2}"))
        assert await apply(manager, shop()) is None
        assert await apply(manager, with_volume("/var/shop", image="shop:2")) is None

    with_data(story)


def test_release_of_a_service_asks_about_the_one_that_shares_its_network():
    def stack(image):
        return shop("network_mode: 'service:vpn'", others=f"vpn: {{image: '{image}'}}")

    async def story(manager):
        assert await apply(manager, stack("vpn:1")) is None
        assert "shop_web keeps" in (await apply(manager, stack("vpn:2"))).message
        assert await question_of(manager.calls.call(UPDATE, UpdateRequest(name="shop_vpn", image="vpn:2"), ANN))

    with_data(story, first=stack("vpn:1"))


@pytest.mark.parametrize(
    ("target", "more", "is_asked"),
    [
        ("/srv/data", "", False),
        ("/data", "", True),
        ("/var/shop", "environment: {DATABASE: /var/shop/shop.db}", False),
        ("/exports", "", True),
        ("/app/logs", "", True),
    ],
)
def test_database_beside_the_code_needs_a_volume_that_is_meant_for_it(target, more, is_asked):
    async def story(manager):
        assert bool(await apply(manager, with_volume(target, more))) is is_asked

    with_data(story, BESIDE_CODE)


@pytest.mark.parametrize("target", ["/data", "/app/db"])
def test_variable_from_the_hint_makes_an_added_volume_the_place_of_the_database(target):
    async def story(manager):
        question = await apply(manager, with_volume(target))
        (line,) = re.findall("`([^`]+)`", question.hint.split("; or ")[2])
        assert await apply(manager, with_volume(target, line)) is None

    with_data(story, BESIDE_CODE)


@pytest.mark.parametrize("folder", [DATABASE, BESIDE_CODE, UPLOADS, replace(DATABASE, path="/my $hop, 2", database="")])
@pytest.mark.parametrize("answer", [0, 1])
def test_each_answer_works_when_pasted(folder, answer):
    async def story(manager):
        question = await apply(manager, shop(image="shop:2"))
        line, *top_level = re.findall("`([^`]+)`", question.hint.split("; or ")[answer])
        assert await apply(manager, shop(line, image="shop:2", rest="".join(top_level))) is None

    with_data(story, folder)


def test_disposable_answer_has_only_the_file_and_the_paths_that_were_disposable_already():
    async def story(manager):
        question = await apply(manager, shop(disposable("/app/tmp"), image="shop:2"))
        assert question.hint.endswith(f"`{disposable('/app/tmp', '/app/shop.db')}`")

    with_data(story, BESIDE_CODE)


def test_disposable_database_does_not_release_another_in_its_folder():
    async def story(manager):
        assert (
            "the database /app/shop.db and the database /app/cache.db," in (await apply(manager, shop(image="shop:2"))).message
        )
        question = await apply(manager, shop(disposable("/app/cache.db"), image="shop:2"))
        assert "keeps the database /app/shop.db," in question.message

    with_data(story, replace(BESIDE_CODE, other_databases=("/app/cache.db",)))


def test_finding_without_a_file_names_the_folder_and_accepts_a_path_inside_it():
    async def story(manager):
        assert "the database in /app," in (await apply(manager, shop(image="shop:2"))).message
        assert await apply(manager, shop(disposable("/app/shop.db"), image="shop:2")) is None

    with_data(story, replace(BESIDE_CODE, database=""))


@pytest.mark.parametrize("stack", [shop(key="app"), shop("deploy: {replicas: 2}")])
def test_rename_and_second_replica_are_told_to_deploy_the_volume_first(stack):
    async def story(manager):
        hint = (await apply(manager, stack)).hint
        assert "`volumes: [web-var-shop:/var/shop]` to web" in hint
        assert "deploy that first" in hint

    with_data(story)


def test_rollbacks_are_never_held():
    async def story(manager):
        await manager.apply(shop(disposable("/var/shop"), image="shop:2"))
        await write_data(manager, UPLOADS)
        await manager.calls.call(ROLLBACK_STACK, RollbackStackRequest(stack="shop", to="1"), ANN)
        await write_data(manager, UPLOADS)
        await manager.calls.call(ROLLBACK, NameRequest(name="shop_web"), ANN)
        assert manager.view.specs[manager.service().spec].spec.container.image == "shop:2"

    with_data(story)


@pytest.mark.parametrize(
    ("method", "request_", "is_asked"),
    [
        (UPDATE, UpdateRequest(name="shop_web", image="shop:2"), True),
        (UPDATE, UpdateRequest(name="shop_web", env_add=("LOG=debug",)), True),
        (UPDATE, UpdateRequest(name="shop_web", image="shop:1"), False),
        (UPDATE, UpdateRequest(name="shop_web", force=True), False),
        (UPDATE, UpdateRequest(name="shop_web", force=True, parallelism=2), False),
        (UPDATE, UpdateRequest(name="shop_web", image="shop:2", disposable_add=("/var/shop/orders.db",)), False),
        (SCALE, ScaleRequest(name="shop_web", replicas=2), True),
        (SCALE, ScaleRequest(name="shop_web", replicas=1), False),
        (PLAN_ACTION, ActionRequest(action=Action.SCALE, service="shop_web", replicas=2), True),
        (PLAN_ACTION, ActionRequest(action=Action.RESTART, service="shop_web"), False),
        (UPDATE_CONTENT, ContentRequest(kind=ExternalKind.SECRET, name="key", data=b"two"), True),
        (UPDATE_CONTENT, ContentRequest(kind=ExternalKind.SECRET, name="key", data=b"one"), False),
    ],
)
def test_command_asks_with_answers_that_can_be_typed(method, request_, is_asked):
    async def story(manager):
        question = await question_of(manager.calls.call(method, request_, ANN))
        assert bool(question) is is_asked
        if question:
            assert re.findall("`([^`]+)`", question.hint) == [
                "stackd service update shop_web --mount-add type=volume,source=shop_web-var-shop,target=/var/shop",
                "stackd service update shop_web --disposable-add /var/shop/orders.db",
            ]

    with_data(story, first=shop("secrets: [key]", rest=SECRET))


def test_restart_keeps_its_build_and_a_rebuilt_local_image_asks():
    async def main(manager):
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        build(manager, OLD)
        await manager.apply(shop(image=TAG))
        await write_data(manager)
        build(manager, NEW)
        assert await apply(manager, shop(image=TAG))
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", force=True), ANN)
        assert manager.view.specs[manager.service().spec].spec.container.local_ids == ((NODE, OLD),)

    play(main)


def test_disposable_paths_are_added_and_removed_without_replacing_a_task():
    async def story(manager):
        tasks = manager.tasks()
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", disposable_add=("/var/shop/", "/a")), ANN)
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", disposable_remove=("/a",)), ANN)
        assert manager.service().settings.disposable_paths == ("/var/shop",)
        assert manager.tasks() == tasks
        with pytest.raises(StackdError, match="no absolute path"):
            await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", disposable_add=("shop",)), ANN)
        await manager.calls.call(SCALE, ScaleRequest(name="shop_web", replicas=2), ANN)

    with_data(story)


def test_command_that_is_refused_anyway_gives_that_reason():
    async def story(manager):
        with pytest.raises(StackdError, match="replicas must be between"):
            await manager.calls.call(SCALE, ScaleRequest(name="shop_web", replicas=10**9), ANN)

    with_data(story)


async def update_through_docker(manager, name):
    _, service = await docker_request(manager, "GET", f"services/{name}")
    service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] = "shop:2"
    return await docker_request(
        manager, "POST", f"services/{name}/update", service["Spec"], version=str(service["Version"]["Index"])
    )


def test_update_through_dockers_api_is_refused_with_the_way_out():
    async def story(manager):
        status, body = await update_through_docker(manager, "shop_web")
        assert status == 400
        assert "/var/shop/orders.db" in body["message"]
        assert "`stackd service update shop_web --disposable-add /var/shop/orders.db`" in body["message"]

    with_data(story)


def test_service_that_was_created_through_dockers_api_is_never_asked():
    async def story(manager):
        spec = {"Name": "cart", "TaskTemplate": {"ContainerSpec": {"Image": "shop:1"}}}
        assert (await docker_request(manager, "POST", "services/create", spec))[0] == 201
        await write_data(manager, name="cart")
        assert (await update_through_docker(manager, "cart"))[0] == 200
        await write_data(manager, name="cart")
        await manager.calls.call(SCALE, ScaleRequest(name="cart", replicas=2), ANN)

    with_data(story)

"""Tests of the Control service against a live writer and a fake node."""

from __future__ import annotations

import asyncio
from itertools import pairwise

import msgspec
import pytest

from stackd import __version__
from stackd.api.control.logs import LOGS, LogsRequest
from stackd.api.control.service import (
    DOWN,
    EVENTS,
    INSPECT,
    NODES,
    PLAN,
    REMOVE_SERVICE,
    REMOVE_STACK,
    ROLLBACK,
    SCALE,
    SERVICES,
    STACKS,
    STATUS,
    SYNC,
    TASKS,
    UPDATE,
    VERSION,
    WATCH,
    DownRequest,
    EventsRequest,
    ListRequest,
    NameRequest,
    PlanRequest,
    ScaleRequest,
    Services,
    SyncRequest,
    UpdateRequest,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import RpcRouter
from stackd.api.views import LogLineView
from stackd.base.errors import NotFound, Refused, StackdError, Unavailable
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import PutSource, RaiseLevel, RemoveNode
from stackd.engine.state.model import Source
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, SourceKind, UserRole
from stackd.manager.control.services import watch_pause_seconds
from stackd.spec.stack import Mount, MountType, StackSpec, UpdateOrder
from tests.support.builders.live_manager import ANN, NODE, LiveManager, a_log_line, first, play
from tests.support.simulator.stacks import a_service, a_stack

EVERYTHING = ListRequest()


def shop(image: str = "web:v1", **fields: object) -> StackSpec:
    return a_stack("shop", a_service(image=image, monitor_seconds=0.0, **fields))  # type: ignore[arg-type]


def two_services() -> StackSpec:
    return a_stack("shop", a_service("web"), a_service("db", "db:v1"))


async def watch(calls: RpcRouter, request: ListRequest, pushed: list[Services]) -> None:
    async for services in calls.stream(WATCH, request, ANN):
        pushed.append(services)  # noqa: PERF401 (the list is looked at while it grows)


def code_of(error: pytest.ExceptionInfo[StackdError]) -> str:
    return error.value.code


def test_version_rpc_returns_the_daemons_version_data_dir_and_pid() -> None:
    async def story(manager: LiveManager) -> None:
        answer = await manager.calls.call(VERSION, Empty(), ANN)
        assert (answer.version, answer.data_dir, answer.pid) == (__version__, "/var/lib/stackd", 42)

    play(story)


def test_status_is_converged_once_all_tasks_run() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        assert not (await manager.calls.call(STATUS, Empty(), ANN)).converged
        await manager.settle()
        status = await manager.calls.call(STATUS, Empty(), ANN)
        assert (status.converged, status.health, status.leader, status.nodes_ready) == (True, "healthy", "host1", 1)
        assert [(stack.name, stack.converged) for stack in status.stacks] == [("shop", True)]

    play(story)


# Deploying.


def test_applying_an_unchanged_stack_changes_nothing() -> None:
    async def story(manager: LiveManager) -> None:
        first_time = await manager.apply(shop())
        again = await manager.apply(shop())
        assert (first_time.changed, again.changed) == (True, False)
        assert again.revision == first_time.revision
        assert again.services == ("shop_web",)

    play(story)


def test_concurrent_applies_each_get_their_own_spec_version() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        first, second = await asyncio.gather(manager.apply(shop("web:v2")), manager.apply(shop("web:v3")))
        (present,) = (await manager.calls.call(SERVICES, ListRequest(), ANN)).items
        assert first.submissions[0] < present.spec_version
        assert (present.revision, (present.spec_version,)) == (second.revision, second.submissions)

    play(story)


def test_apply_succeeds_if_the_cluster_is_unchanged_since_the_deployment_was_planned() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        await manager.settle()
        plan = await manager.plan(shop("web:v2"))
        assert (await manager.apply(shop("web:v2"), base_version=plan.base_version)).changed

    play(story)


def test_task_status_reports_do_not_invalidate_a_deployment_plan() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        plan = await manager.plan(shop("web:v2"))
        await manager.settle()
        assert (await manager.apply(shop("web:v2"), base_version=plan.base_version)).changed

    play(story)


def test_deployment_plan_cannot_be_applied_after_another_change_to_the_cluster() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        plan = await manager.plan(shop("web:v2"))
        await manager.calls.call(SCALE, ScaleRequest(name="shop_web", replicas=2), ANN)
        with pytest.raises(Refused) as stale:
            await manager.apply(shop("web:v2"), base_version=plan.base_version)
        assert code_of(stale) == "plan.stale"

    play(story)


def test_outdated_deployment_plan_stays_invalid_after_a_removed_stack_is_fully_deleted() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("blog", a_service("page")))
        await manager.apply(two_services())
        await manager.settle()
        plan = await manager.plan(shop("web:v2"))
        await manager.calls.call(REMOVE_STACK, NameRequest(name="blog"), ANN)
        await manager.until(lambda: len(manager.view.services) == 2)
        with pytest.raises(Refused) as stale:
            await manager.apply(shop("web:v2"), base_version=plan.base_version)
        assert code_of(stale) == "plan.stale"

    play(story)


def test_deployment_plan_made_on_an_empty_cluster_is_invalidated_by_a_later_change() -> None:
    async def story(manager: LiveManager) -> None:
        plan = await manager.plan(shop())
        await manager.apply(shop("somebody:elses"))
        with pytest.raises(Refused) as stale:
            await manager.apply(shop(), base_version=plan.base_version)
        assert code_of(stale) == "plan.stale"

    play(story)


def test_apply_takes_over_a_git_managed_stack_only_with_adopt() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.deploy_from_source(shop())
        with pytest.raises(Refused) as refused:
            await manager.apply(shop("web:v2"))
        assert code_of(refused) == "deploy.owner"
        assert (await manager.apply(shop("web:v2"), adopt=True)).changed
        stack = manager.view.stacks.get("shop")
        assert stack is not None
        assert stack.owner.source == ""

    play(story)


def test_plan_treats_changes_to_a_git_managed_stack_as_its_next_commit() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.deploy_from_source(shop())
        await manager.settle()
        plan = await manager.plan(shop("web:v2"))
        assert (plan.refused, [service.action for service in plan.services]) == ("", ["update"])

    play(story)


def test_sync_rpc_polls_the_git_source() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.calls.call(SYNC, SyncRequest(source="main", approve_prune=True), ANN)
        assert manager.sources.synced == [("main", True)]

    play(story)


# Reading.


def test_events_returns_the_last_n_or_all_after_a_sequence_number() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(two_services())
        await manager.settle()
        everything = [event.seq async for event in manager.calls.stream(EVENTS, EventsRequest(limit=1000), ANN)]
        assert everything == list(range(1, manager.view.event_seq + 1))
        last = [event.seq async for event in manager.calls.stream(EVENTS, EventsRequest(limit=2), ANN)]
        assert last == everything[-2:]
        after = [event.seq async for event in manager.calls.stream(EVENTS, EventsRequest(after=2, limit=1), ANN)]
        assert after == everything[2:]

    play(story)


def test_events_limit_applies_after_the_stack_filter() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        await manager.apply(a_stack("blog", a_service("page")))
        found = [event.stack async for event in manager.calls.stream(EVENTS, EventsRequest(limit=2, stack="shop"), ANN)]
        assert found == ["shop", "shop"]

    play(story)


def test_audit_events_include_only_user_actions() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        await manager.settle()
        asked = EventsRequest(limit=1000, audit=True)
        found = [event async for event in manager.calls.stream(EVENTS, asked, ANN)]
        assert found
        assert {event.principal for event in found} == {"local-user:ann"}

    play(story)


def test_following_events_continues_after_the_history_without_duplicates() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        await manager.settle()
        seen = manager.view.event_seq
        request = EventsRequest(limit=1, follow=True, stack="shop")
        following = asyncio.ensure_future(first(manager.calls.stream(EVENTS, request, ANN), 3))
        await asyncio.sleep(1)
        await manager.apply(a_stack("blog", a_service("page")))
        for replicas in (2, 3):
            await manager.calls.call(SCALE, ScaleRequest(name="shop_web", replicas=replicas), ANN)
        events = await following
        assert [event.kind for event in events[1:]] == ["service.changed", "service.changed"]
        assert events[0].seq <= seen < events[1].seq < events[2].seq

    play(story)


def test_listing_services_by_name_skips_unknown_names() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(two_services())
        by_id, others = manager.service("shop_web").id, ("shop_nothing", "shop_db")
        found = await manager.calls.call(SERVICES, ListRequest(names=(by_id, *others)), ANN)
        assert [item.name for item in found.items] == ["shop_web", "shop_db"]
        assert (await manager.calls.call(SERVICES, ListRequest(names=("shop_nothing",)), ANN)).items == ()
        (pushed,) = await first(manager.calls.stream(WATCH, ListRequest(names=others), ANN), 1)
        assert [item.name for item in pushed.items] == ["shop_db"]

    play(story)


def test_service_watch_sends_only_visible_changes() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(two_services())
        await manager.settle()
        pushed: list[Services] = []

        watching = asyncio.ensure_future(watch(manager.calls, ListRequest(service="shop_web"), pushed))
        await asyncio.sleep(1)
        await manager.calls.call(SCALE, ScaleRequest(name="shop_db", replicas=3), ANN)
        await manager.settle()
        assert len(pushed) == 1
        await manager.calls.call(SCALE, ScaleRequest(name="shop_web", replicas=2), ANN)
        await manager.settle()
        await asyncio.sleep(1)
        watching.cancel()
        assert [services.items[0].running for services in pushed][-1] == 2
        assert all(one.items != other.items for one, other in pairwise(pushed))
        assert [one.index for one in pushed] == sorted(one.index for one in pushed)

    play(story)


def test_result_of_a_revision_ends_the_pause_of_a_service_watch(monkeypatch) -> None:
    monkeypatch.setattr("stackd.manager.control.services.watch_pause_seconds", lambda _: 3600.0)

    async def story(manager: LiveManager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        revision = (await manager.apply(two_services())).revision
        pushed = await first(manager.calls.stream(WATCH, ListRequest(revisions=(revision,)), ANN), 2)
        assert [one.results[revision] for one in pushed] == ["rolling", "converged"]

    play(story)


@pytest.mark.parametrize(("listing", "pause"), [(0.0, 0.0), (0.001, 0.049), (0.02, 0.3), (1.0, 9.0)])
def test_service_watch_pause_grows_with_the_listing_time_and_uses_a_higher_ratio_for_fast_listings(listing, pause) -> None:
    assert watch_pause_seconds(listing) == pytest.approx(pause)


def test_stack_and_service_lists_are_sorted_by_name_and_can_be_filtered() -> None:
    async def story(manager: LiveManager) -> None:
        calls = manager.calls
        await manager.apply(two_services(), a_stack("blog", a_service("page")))
        await manager.settle()
        assert [stack.name for stack in (await calls.call(STACKS, Empty(), ANN)).items] == ["blog", "shop"]
        names = [item.name for item in (await calls.call(SERVICES, EVERYTHING, ANN)).items]
        assert names == ["blog_page", "shop_db", "shop_web"]
        of_shop = (await calls.call(SERVICES, ListRequest(stack="shop"), ANN)).items
        assert [item.name for item in of_shop] == ["shop_db", "shop_web"]
        tasks = (await calls.call(TASKS, ListRequest(service="shop_db"), ANN)).items
        assert [(task.name, task.state, task.node) for task in tasks] == [("shop_db.1", "running", "host1")]
        (node,) = (await calls.call(NODES, Empty(), ANN)).items
        assert (node.hostname, node.self_, node.manager_status, node.tasks) == ("host1", True, "leader", 3)

    play(story)


@pytest.mark.parametrize(
    ("request_", "code"),
    [(ListRequest(stack="nobody"), "stack.unknown"), (ListRequest(service="shop_nobody"), "service.unknown")],
)
def test_listing_an_unknown_stack_or_service_raises_not_found(request_: ListRequest, code: str) -> None:
    async def story(manager: LiveManager) -> None:
        for method in (SERVICES, TASKS):
            with pytest.raises(NotFound) as error:
                await manager.calls.call(method, request_, ANN)
            assert code_of(error) == code

    play(story)


def test_finished_tasks_are_listed_after_their_successor_and_only_with_history() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        await manager.settle()
        await manager.apply(shop("web:v2"))
        await manager.settle()
        images = [task.image for task in (await manager.calls.call(TASKS, EVERYTHING, ANN)).items]
        assert images == ["web:v2", "web:v1"]
        live = (await manager.calls.call(TASKS, ListRequest(history=False), ANN)).items
        assert [task.image for task in live] == ["web:v2"]

    play(story)


def test_viewers_cannot_see_passwords_from_a_stack_file() -> None:
    def a_database(password: str) -> StackSpec:
        volume = f"nas-{password[-1]}"  # new options need a new name
        mount = Mount(type=MountType.VOLUME, source=volume, target="/nas", driver_options=(("o", f"password={password}"),))
        service = a_service()
        container = msgspec.structs.replace(service.task.container, env=(f"PW={password}", "A=1"), mounts=(mount,))
        task = msgspec.structs.replace(service.task, container=container)
        return a_stack("shop", msgspec.structs.replace(service, task=task))

    async def story(manager: LiveManager) -> None:
        for password in ("hunter1", "hunter2"):
            await manager.apply(a_database(password))
        viewer = Caller(principal=ANN.principal, role=UserRole.VIEWER)
        deployer = Caller(principal=ANN.principal, role=UserRole.DEPLOYER)
        request = PlanRequest(stacks=(a_database("guess"),), files=("shop.yaml",))
        for caller, number in ((viewer, 0), (deployer, 2)):
            detail = await manager.calls.call(INSPECT, NameRequest(name="shop_web"), caller)
            assert str(detail).count("hunter1") == str(detail).count("hunter2") == number
            assert "PW=" in str(detail)
            plan = await manager.calls.call(PLAN, request, caller)
            assert str(plan).count("hunter2") == number
        events = [event async for event in manager.calls.stream(EVENTS, EventsRequest(limit=1000), viewer)]
        assert events
        assert "hunter" not in str(events)

    play(story)


def test_service_inspect_shows_the_current_and_previous_spec() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        assert (await manager.calls.call(INSPECT, NameRequest(name="shop_web"), ANN)).previous_spec is None
        await manager.apply(shop("web:v2"))
        detail = await manager.calls.call(INSPECT, NameRequest(name=manager.service().id), ANN)
        assert detail.spec["container"]["image"] == "web:v2"
        assert detail.previous_spec["container"]["image"] == "web:v1"

    play(story)


async def log_lines(manager: LiveManager, name: str) -> list[LogLineView]:
    return [line async for block in manager.calls.stream(LOGS, LogsRequest(name=name), ANN) for line in block]


def test_logs_selects_a_service_by_name_or_a_task_by_id_prefix() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop(replicas=2))
        await manager.settle()
        one, two = manager.tasks()
        manager.logs.lines = {one.id: [a_log_line(2, b"b")], two.id: [a_log_line(1, b"a")]}
        assert [line.line for line in await log_lines(manager, "shop_web")] == ["a", "b"]
        assert [line.line for line in await log_lines(manager, one.id[:12])] == ["b"]
        for name in ("nobody", one.id[:3]):
            with pytest.raises(NotFound):
                await anext(manager.calls.stream(LOGS, LogsRequest(name=name), ANN))

    play(story)


def test_logs_does_not_warn_about_a_node_that_was_removed() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        await manager.settle()
        manager.logs.lines = {task.id: [Unavailable("x.y", "the node is not connected")] for task in manager.tasks()}
        assert [line.warning for line in await log_lines(manager, "shop_web")] == ["the node is not connected"]
        await manager.submit(RemoveNode(id=NODE, principal=ANN.principal, force=True))
        assert await log_lines(manager, "shop_web") == []

    play(story)


def test_following_service_logs_continues_through_an_update() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        await manager.settle()
        (former,) = manager.tasks()
        manager.logs.lines = {former.id: [a_log_line(1, b"v1")]}
        shown: list[str] = []

        async def follow() -> None:
            async for block in manager.calls.stream(LOGS, LogsRequest(name="shop_web", follow=True), ANN):
                shown.extend(line.line or line.warning for line in block)

        following = asyncio.ensure_future(follow())
        await asyncio.sleep(5)
        await manager.apply(shop("web:v2"))
        (later,) = [task for task in manager.tasks() if task.id != former.id]
        manager.logs.lines[later.id] = [a_log_line(2, b"v2")]
        await manager.settle()
        await asyncio.sleep(5)
        assert shown == ["v1", "v2"]
        await manager.calls.call(REMOVE_STACK, NameRequest(name="shop"), ANN)
        async with asyncio.timeout(60):
            await following
        assert shown == ["v1", "v2", "the service or task was removed"]

    play(story)


# Manual changes to a service.


def test_task_list_can_be_filtered_by_node_name() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        await manager.settle()
        everywhere = await manager.calls.call(TASKS, ListRequest(), ANN)
        assert (await manager.calls.call(TASKS, ListRequest(node="host1"), ANN)).items == everywhere.items
        with pytest.raises(NotFound):
            await manager.calls.call(TASKS, ListRequest(node="stranger"), ANN)

    play(story)


def test_scale_by_name_or_id_changes_the_number_of_tasks() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        view = await manager.calls.call(SCALE, ScaleRequest(name="shop_web", replicas=3), ANN)
        assert view.replicas == 3
        await manager.settle()
        assert manager.running_tasks() == 3
        assert (await manager.calls.call(SCALE, ScaleRequest(name=view.id, replicas=1), ANN)).replicas == 1

    play(story)


def test_service_update_changes_only_the_requested_fields() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        request = UpdateRequest(
            name="shop_web", image="web:v2", env_add=("B=2", "A=1"), parallelism=2, order="start-first", override=False
        )
        view = await manager.calls.call(UPDATE, request, ANN)
        assert view.image == "web:v2"
        service = manager.service()
        row = manager.view.specs.get(service.spec)
        assert row is not None
        assert row.spec.container.env == ("A=1", "B=2")
        assert (service.settings.update.parallelism, service.settings.update.order) == (2, UpdateOrder.START_FIRST)
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", env_remove=("A", "Z")), ANN)
        row = manager.view.specs.get(manager.service().spec)
        assert row is not None
        assert row.spec.container.env == ("B=2",)
        assert row.spec.container.image == "web:v2"

    play(story)


def test_service_update_without_a_difference_changes_nothing() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        version = manager.service().version
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", image="web:v1", env_remove=("NOTHING",)), ANN)
        assert manager.service().version == version

    play(story)


def test_forced_update_of_a_git_managed_service_replaces_every_task_without_override() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.deploy_from_source(shop())
        await manager.settle()
        before = {task.id for task in manager.tasks()}
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", force=True), ANN)
        await manager.settle()
        live = {task.id for task in manager.tasks() if task.desired <= TaskState.RUNNING}
        assert live
        assert not live & before
        assert not manager.service().override

    play(story)


def test_forced_update_with_other_changes_needs_override_for_a_git_managed_service() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.deploy_from_source(shop())
        request = UpdateRequest(name="shop_web", image="web:v2", force=True)
        with pytest.raises(Refused) as refused:
            await manager.calls.call(UPDATE, request, ANN)
        assert code_of(refused) == "deploy.owned"
        allowed = UpdateRequest(name="shop_web", image="web:v2", force=True, override=True)
        assert (await manager.calls.call(UPDATE, allowed, ANN)).override

    play(story)


def test_manual_changes_to_a_git_managed_stack_need_the_override_flag() -> None:
    async def story(manager: LiveManager) -> None:
        calls = manager.calls
        await manager.deploy_from_source(shop())
        await manager.deploy_from_source(shop("web:v2"))
        for change in (
            calls.call(SCALE, ScaleRequest(name="shop_web", replicas=2), ANN),
            calls.call(UPDATE, UpdateRequest(name="shop_web", image="web:v3"), ANN),
            calls.call(ROLLBACK, NameRequest(name="shop_web"), ANN),
            calls.call(REMOVE_SERVICE, NameRequest(name="shop_web"), ANN),
            calls.call(REMOVE_STACK, NameRequest(name="shop"), ANN),
        ):
            with pytest.raises(Refused) as refused:
                await change
            assert code_of(refused) == "deploy.owned"
        assert (await calls.call(SCALE, ScaleRequest(name="shop_web", replicas=2, override=True), ANN)).override
        assert (await calls.call(STATUS, Empty(), ANN)).stacks[0].sync == "out-of-sync"
        assert (await calls.call(ROLLBACK, NameRequest(name="shop_web", override=True), ANN)).override
        await calls.call(REMOVE_STACK, NameRequest(name="shop", override=True), ANN)
        assert len(manager.view.stacks) == 0

    play(story)


def test_service_rollback_restores_the_previous_spec() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        with pytest.raises(Refused) as refused:
            await manager.calls.call(ROLLBACK, NameRequest(name="shop_web"), ANN)
        assert code_of(refused) == "service.rollback.none"
        await manager.apply(shop("web:v2"))
        await manager.settle()
        assert (await manager.calls.call(ROLLBACK, NameRequest(name="shop_web"), ANN)).image == "web:v1"

    play(story)


def test_one_of_two_concurrent_service_updates_is_refused_as_stale() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        results = await asyncio.gather(
            manager.calls.call(UPDATE, UpdateRequest(name="shop_web", env_add=("A=1",)), ANN),
            manager.calls.call(UPDATE, UpdateRequest(name="shop_web", env_add=("B=2",)), ANN),
            return_exceptions=True,
        )
        assert [result.code for result in results if isinstance(result, StackdError)] == ["service.stale"]

    play(story)


@pytest.mark.parametrize(
    ("change", "code"),
    [
        (ScaleRequest(name="shop_nobody", replicas=1), "service.unknown"),
        (ScaleRequest(name="shop_web", replicas=-1), "service.scale.range"),
        (UpdateRequest(name="shop_nobody", image="x"), "service.unknown"),
        (UpdateRequest(name="shop_web", order="sideways"), "service.order.bad"),
    ],
)
def test_invalid_scale_and_update_requests_are_refused(change: ScaleRequest | UpdateRequest, code: str) -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        calls = manager.calls
        changing = calls.call(SCALE, change, ANN) if isinstance(change, ScaleRequest) else calls.call(UPDATE, change, ANN)
        with pytest.raises(StackdError) as error:
            await changing
        assert code_of(error) == code

    play(story)


def test_removing_a_service_or_stack_removes_its_tasks() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(two_services())
        await manager.settle()
        await manager.calls.call(REMOVE_SERVICE, NameRequest(name="shop_db"), ANN)
        with pytest.raises(NotFound):
            await manager.calls.call(REMOVE_SERVICE, NameRequest(name="shop_db"), ANN)
        await manager.until(lambda: len(manager.view.tasks) == 1)
        await manager.calls.call(REMOVE_STACK, NameRequest(name="shop"), ANN)
        await manager.until(lambda: len(manager.view.tasks) == len(manager.view.services) == 0)
        with pytest.raises(NotFound):
            await manager.calls.call(REMOVE_STACK, NameRequest(name="shop"), ANN)

    play(story)


# Shutting down.


def test_down_stops_git_sync_and_removes_all_stacks_before_stopping_the_daemon() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(PutSource(source=Source(name="main", kind=SourceKind.DIRECTORY, location="/s"), principal=SYSTEM))
        await manager.deploy_from_source(shop(replicas=3))
        await manager.apply(a_stack("blog", a_service("page")))
        await manager.settle()
        seen = [(progress.remaining, manager.stops) async for progress in manager.calls.stream(DOWN, DownRequest(), ANN)]
        assert manager.sources.stopped
        assert seen[0] == (4, 0)
        assert seen[-1] == (0, 0)
        assert manager.stops == 1
        assert len(manager.view.services) == len(manager.view.stacks) == 0

    play(story)


def test_stackd_down_waits_for_a_task_that_does_not_stop() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        await manager.settle()
        manager.node_works = False
        with pytest.raises(TimeoutError):
            await first(manager.calls.stream(DOWN, DownRequest(), ANN), 2)
        assert manager.stops == 0

    play(story)


def test_stackd_down_without_remove_stops_the_daemon_and_keeps_tasks_running() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(shop())
        await manager.settle()
        progress = [one async for one in manager.calls.stream(DOWN, DownRequest(remove=False), ANN)]
        assert [(one.remaining, one.done) for one in progress] == [(1, True)]
        assert (manager.stops, manager.running_tasks()) == (1, 1)

    play(story)

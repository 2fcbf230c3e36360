"""Tests of the public views of stored records."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from stackd.api.control.service import INSPECT, ROLLBACK, SERVICES, STACKS, STATUS, TASKS, ListRequest, NameRequest
from stackd.api.rpc.method import Empty
from stackd.api.views import rfc3339
from stackd.base.time import SECOND, Instant
from stackd.engine.admit.inputs import PutSource, ReportSource, ReportTasks
from stackd.engine.state.model import Event, Source
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, SourceKind
from stackd.engine.state.values.pending_changes import removal_reasons
from stackd.manager import views
from stackd.spec.diff.changes import as_json, changed_fields, file_key
from stackd.spec.stack import (
    ContainerSpec,
    FileRef,
    Healthcheck,
    Mount,
    MountType,
    Port,
    RestartCondition,
    ServiceMode,
    ServiceSettings,
    TaskSpec,
)
from tests.support.builders.engine import ENDING, ToyCluster, a_spec, settings
from tests.support.builders.live_manager import ANN, NODE, LiveManager, play
from tests.support.simulator.stacks import a_service, a_stack

SECRET = b"correct horse battery staple"


def a_task_spec(**container: Any) -> TaskSpec:
    return TaskSpec(container=ContainerSpec(image="web:v1", **container))


@pytest.mark.parametrize(
    ("at", "text"),
    [
        (0, None),
        (1_767_225_600 * SECOND, "2026-01-01T00:00:00.000Z"),
        (1_767_225_600_001_000_000, "2026-01-01T00:00:00.001Z"),
        (1_767_225_599_999_000_000, "2025-12-31T23:59:59.999Z"),
    ],
)
def test_timestamps_are_formatted_in_utc_with_milliseconds(at: int, text: str | None) -> None:
    assert rfc3339(Instant(at)) == text


def test_spec_json_renders_empty_mappings_as_objects() -> None:
    mount = Mount(type=MountType.VOLUME, target="/data", labels=(("keep", "yes"),))
    shown = as_json(a_task_spec(labels=(("a.b", "1"),), mounts=(mount,)))
    assert shown["container"]["labels"] == {"a.b": "1"}
    assert shown["container"]["mounts"][0]["labels"] == {"keep": "yes"}
    assert shown["container"]["mounts"][0]["driver_options"] == {}
    assert as_json(a_task_spec())["container"]["labels"] == {}
    assert as_json(ServiceSettings())["labels"] == {}


def test_spec_json_renders_lists_as_arrays() -> None:
    shown = as_json(a_task_spec(command=("echo", "hi"), env=("A=1", "B=2")))
    assert shown["container"]["command"] == ["echo", "hi"]
    assert shown["container"]["env"] == ["A=1", "B=2"]
    assert shown["container"]["entrypoint"] is None
    assert shown["ports"] == []


@pytest.mark.parametrize(
    ("before", "after", "key", "values"),
    [
        (a_task_spec(), a_task_spec(user="www"), "user", ("", "www")),
        (a_task_spec(), a_task_spec(command=("a", "b")), "command", ("", '["a","b"]')),
        (a_task_spec(env=("A=1",)), a_task_spec(env=("A=2",)), "environment", ('["A=1"]', '["A=2"]')),
        (a_task_spec(), a_task_spec(labels=(("a.b", "1"),)), "labels.a.b", ("", "1")),
        (a_task_spec(labels=(("a", "1"), ("b", "1"))), a_task_spec(labels=(("b", "1"),)), "labels.a", ("1", "")),
        (
            a_task_spec(healthcheck=Healthcheck(test=("CMD", "x"), retries=1)),
            a_task_spec(healthcheck=Healthcheck(test=("CMD", "x"), retries=2)),
            "healthcheck.retries",
            ("1", "2"),
        ),
        (ServiceSettings(replicas=1), ServiceSettings(replicas=3), "deploy.replicas", ("1", "3")),
        (ServiceSettings(), ServiceSettings(labels=(("tier", "front"),)), "deploy.labels.tier", ("", "front")),
    ],
)
def test_changed_field_maps_to_its_stack_file_key(
    before: msgspec.Struct, after: msgspec.Struct, key: str, values: tuple[str, str]
) -> None:
    ((field, was, will),) = changed_fields(before, after)
    assert (file_key(field), (was, will)) == (key, values)


def test_equal_records_have_no_changed_fields() -> None:
    port = Port(target=80, published=8080)
    one, other = (TaskSpec(container=ContainerSpec(image="a"), ports=(port,)) for _ in range(2))
    assert changed_fields(one, other) == []
    assert changed_fields(None, None) == []


def test_added_field_is_reported_as_changed_from_empty() -> None:
    fields = changed_fields(None, FileRef(source="a", target="/a"))
    assert ("source", "", "a") in fields


def test_combined_health_is_the_worst_of_its_parts() -> None:
    assert views.worst_health([]) == "healthy"
    assert views.worst_health(["healthy", "failed", "degraded"]) == "failed"


def test_api_responses_never_contain_secret_content() -> None:
    async def story(manager: LiveManager) -> None:
        stack = a_stack("shop", a_service(secret="password"), secrets={"password": SECRET})
        calls = manager.calls
        plan = await manager.plan(stack)
        await manager.apply(stack)
        await manager.settle()
        changed = a_stack("shop", a_service(secret="password"), secrets={"password": SECRET[::-1]})
        shown = [
            plan,
            await manager.plan(changed),
            await calls.call(STATUS, Empty(), ANN),
            await calls.call(SERVICES, ListRequest(), ANN),
            await calls.call(TASKS, ListRequest(), ANN),
            await calls.call(INSPECT, NameRequest(name="shop_web"), ANN),
        ]
        text = msgspec.json.encode(shown)
        assert b"password" in text
        assert SECRET not in text
        assert SECRET[::-1] not in text

    play(story)


def test_task_view_shows_the_error_and_exit_code() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service(restart=RestartCondition.NONE)))
        await manager.settle()
        (task,) = manager.tasks()
        manager.node_works = False
        status = TaskStatus(id=task.id, state=TaskState.FAILED, at=manager.view.now, error="it broke", exit_code=3)
        await manager.submit(ReportTasks(node_id=NODE, statuses=(status,)))
        shown = views.task_view(manager.view, task)
        assert (shown.name, shown.stack, shown.node) == ("shop_web.1", "shop", "host1")
        assert (shown.state, shown.error, shown.exit_code, shown.desired_state) == ("failed", "it broke", 3, "running")

    play(story)


def test_global_service_view_counts_one_replica_per_node() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service(everywhere=True)))
        await manager.settle()
        shown = views.service_view(manager.view, manager.service())
        assert (shown.mode, shown.replicas, shown.running, shown.updated) == ("global", 1, 1, 1)
        (task,) = manager.tasks()
        assert views.task_view(manager.view, task).name == "shop_web.host1"

    play(story)


def test_job_view_counts_completed_runs_against_the_total() -> None:
    cluster = ToyCluster()
    cluster.run(a_spec("v1"), settings(3, mode=ServiceMode.REPLICATED_JOB, max_concurrent=2))
    cluster.until(lambda: len(cluster.running()) == 2)
    cluster.report(cluster.running()[0], TaskState.COMPLETE)
    cluster.until(lambda: len(cluster.running()) == 2)
    shown = views.service_view(cluster.view, cluster.service())
    assert (shown.mode, shown.replicas, shown.running, shown.completed, shown.iteration) == ("replicated-job", 3, 2, 1, 1)
    assert (shown.converged, shown.message) == (False, "1 of 3 runs have completed")


def test_completed_global_job_view_counts_its_completions_as_replicas() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(ENDING), settings(mode=ServiceMode.GLOBAL_JOB))
    cluster.settle()
    shown = views.service_view(cluster.view, cluster.service())
    assert (shown.replicas, shown.running, shown.completed, shown.converged) == (2, 0, 2, True)


def test_git_source_view_shows_the_time_of_the_leaders_last_poll() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(PutSource(source=Source(name="main", kind=SourceKind.GIT, location="x"), principal=SYSTEM))
        await manager.submit(ReportSource(name="main", seen="abc"))

        async def seen_at() -> str | None:
            (source,) = (await manager.calls.call(STATUS, Empty(), ANN)).sources
            return source.seen_at

        (status,) = manager.view.source_statuses.values()
        assert await seen_at() == rfc3339(status.at)
        manager.sources.polls["main"] = Instant(5 * SECOND)
        assert await seen_at() == rfc3339(Instant(5 * SECOND))

    play(story)


def test_cluster_sync_status_follows_the_poll_results_of_its_git_sources() -> None:
    async def story(manager: LiveManager) -> None:
        source = Source(name="main", kind=SourceKind.GIT, location="https://git.test/x", ref="main")
        await manager.submit(PutSource(source=source, principal=SYSTEM))

        async def sync() -> str:
            return (await manager.calls.call(STATUS, Empty(), ANN)).sync

        assert await sync() == "unknown"
        await manager.deploy_from_source(a_stack("shop", a_service()))
        await manager.submit(ReportSource(name="main", seen="abc"))
        assert await sync() == "synced"
        await manager.submit(ReportSource(name="main", seen="abc", removals=removal_reasons(["blog"], ())))
        status = await manager.calls.call(STATUS, Empty(), ANN)
        assert (status.sync, status.converged, status.held_back) == ("out-of-sync", False, ("blog",))
        assert status.sources[0].standing == "held-back"
        await manager.submit(ReportSource(name="main", seen="abc", error="gone", error_code="source.git.failed"))
        status = await manager.calls.call(STATUS, Empty(), ANN)
        assert (status.sync, status.sources[0].error, status.stacks[0].sync) == ("error", "gone", "error")

    play(story)


def test_git_source_is_degraded_when_a_service_fails_after_its_deployment_converged() -> None:
    async def story(manager: LiveManager) -> None:
        source = Source(name="main", kind=SourceKind.GIT, location="https://git.test/x", ref="main")
        await manager.submit(PutSource(source=source, principal=SYSTEM))
        reply = await manager.deploy_from_source(a_stack("shop", a_service()))
        await manager.submit(ReportSource(name="main", seen="abc", revision=reply.revision))
        await manager.settle()

        async def standing() -> tuple[str, str]:
            (found,) = (await manager.calls.call(STATUS, Empty(), ANN)).sources
            return found.state, found.standing

        assert await standing() == ("converged", "converged")
        (task,) = manager.view.tasks.values()
        failed = msgspec.structs.replace(manager.view.status_of(task.id), state=TaskState.FAILED, error="it is over")
        await manager.submit(ReportTasks(node_id=NODE, statuses=(failed,)))
        assert await standing() == ("converged", "degraded")

    play(story)


def test_event_in_the_api_names_the_user_who_caused_it() -> None:
    event = Event(
        seq=7, at=Instant(1), kind="stack.changed", subject="shop", message="m", stack="shop", principal=ANN.principal
    )
    assert views.event_view(ToyCluster().view, event).principal == "local-user:ann"


def test_rolled_back_stack_is_out_of_sync() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.apply(a_stack("shop", a_service(image="img:v1")))
        await manager.settle()
        await manager.apply(a_stack("shop", a_service(image="img:v2")))
        await manager.settle()
        assert [stack.sync for stack in (await manager.calls.call(STACKS, Empty(), ANN)).items] == ["synced"]
        await manager.calls.call(ROLLBACK, NameRequest(name="shop_web"), ANN)
        await manager.settle()
        assert [stack.sync for stack in (await manager.calls.call(STACKS, Empty(), ANN)).items] == ["out-of-sync"]
        await manager.apply(a_stack("shop", a_service(image="img:v3")))
        await manager.settle()
        assert [stack.sync for stack in (await manager.calls.call(STACKS, Empty(), ANN)).items] == ["synced"]

    play(story)

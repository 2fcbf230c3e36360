"""Tests of service changes through the Docker API, on a live manager in virtual time."""

from __future__ import annotations

import json
from typing import Any

import pytest

from stackd.api.control.docker_api import FOLLOW_DOCKER, DockerRequest
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel, StartOneOff, UpdateCluster
from stackd.spec.stack import ContainerSpec, LogDriver, ServiceSpec, StackSpec, TaskSpec
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.state_checks import check_state
from tests.unit.manager.control.docker_api_support import docker_request

SHOP = StackSpec(
    name="shop", services=(ServiceSpec(name="web", task=TaskSpec(container=ContainerSpec(image="a:1"), fence=True)),)
)


async def updated(live: LiveManager, name: str, **container: Any) -> tuple[int, Any]:
    """Update a service as `docker service update` does, by sending back its whole spec with container fields changed."""
    _, service = await docker_request(live, "GET", f"services/{name}", insertDefaults="true")
    spec = service["Spec"]
    spec["TaskTemplate"]["ContainerSpec"] |= container
    return await docker_request(
        live, "POST", f"services/{service['ID']}/update", spec, version=str(service["Version"]["Index"])
    )


def test_docker_service_update_changes_only_modified_fields_and_ignores_a_no_op() -> None:
    async def story(live: LiveManager) -> None:
        await live.submit(RaiseLevel(level=FEATURE_LEVEL))
        await live.apply(SHOP)
        await live.settle()
        before = live.service()
        assert await updated(live, "shop_web") == (200, {"Warnings": None})
        after = live.service()
        assert (after.spec, after.spec_version, after.previous) == (before.spec, before.spec_version, None)
        assert after.version > before.version
        assert (await updated(live, "shop_web", Image="a:2"))[0] == 200
        spec = live.view.specs[live.service().spec].spec
        assert (spec.container.image, spec.fence) == ("a:2", True)

    play(story)


def test_docker_service_update_accepts_rollback_none_from_docker_cli_29() -> None:
    async def story(live: LiveManager) -> None:
        await live.apply(SHOP)
        _, payload = await docker_request(live, "GET", "services/shop_web")
        payload["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] = "a:2"
        update = ("POST", "services/shop_web/update", payload["Spec"])
        version = str(payload["Version"]["Index"])
        assert (await docker_request(live, *update, version=version, rollback="next"))[0] == 400
        assert (await docker_request(live, *update, version=version, rollback="none"))[0] == 200
        assert live.view.specs[live.service().spec].spec.container.image == "a:2"

    play(story)


def test_docker_api_creates_and_removes_a_service_without_a_stack() -> None:
    async def story(live: LiveManager) -> None:
        payload = {
            "Name": "hello",
            "TaskTemplate": {"ContainerSpec": {"Image": "a:1"}},
            "Mode": {"Replicated": {"Replicas": 2}},
        }
        status, made = await docker_request(live, "POST", "services/create", payload)
        assert (status, live.service("hello").id) == (201, made["ID"])
        assert (await docker_request(live, "POST", "services/create", payload))[0] == 409
        await live.until(lambda: live.running_tasks("hello") == 2)
        assert check_state(live.view) == []
        stale = await docker_request(live, "POST", "services/hello/update", payload, version="1")
        assert stale == (500, {"message": "rpc error: code = Unknown desc = update out of sequence"})
        assert await docker_request(live, "DELETE", "services/hello") == (200, None)
        assert await docker_request(live, "GET", "services") == (200, [])
        await live.until(lambda: not live.view.services)

    play(story)


def test_docker_api_reports_max_concurrent_as_a_jobs_desired_tasks() -> None:
    async def story(live: LiveManager) -> None:
        mode = {"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 5}}
        payload = {"Name": "work", "TaskTemplate": {"ContainerSpec": {"Image": "a:1"}}, "Mode": mode}
        assert (await docker_request(live, "POST", "services/create", payload))[0] == 201
        await live.until(lambda: live.running_tasks("work") == 2)
        _, (listed,) = await docker_request(live, "GET", "services", status="true")
        assert listed["ServiceStatus"] == {"RunningTasks": 2, "DesiredTasks": 2, "CompletedTasks": 0}

    play(story)


def test_docker_api_keeps_the_clients_force_update_counter() -> None:
    async def story(live: LiveManager) -> None:
        await live.apply(SHOP)
        for wanted in (1, 7):
            _, payload = await docker_request(live, "GET", "services/shop_web")
            payload["Spec"]["TaskTemplate"]["ForceUpdate"] = wanted
            version = str(payload["Version"]["Index"])
            assert (await docker_request(live, "POST", "services/shop_web/update", payload["Spec"], version=version))[0] == 200
            _, after = await docker_request(live, "GET", "services/shop_web")
            assert after["Spec"]["TaskTemplate"]["ForceUpdate"] == wanted

    play(story)


def test_docker_api_refuses_changes_to_a_git_managed_stack_and_names_the_file() -> None:
    async def story(live: LiveManager) -> None:
        await live.deploy_from_source(SHOP)
        status, response = await updated(live, "shop_web", Image="a:2")
        assert status == 403
        assert response["message"].endswith("edit shop.yaml in the source")
        spec = {"Name": "shop_more", "Labels": {"com.docker.stack.namespace": "shop"}}
        for path, payload in (
            ("services/create", {**spec, "TaskTemplate": {"ContainerSpec": {"Image": "a"}}}),
            ("networks/create", {**spec, "Driver": "overlay"}),
            ("configs/create", {**spec, "Data": "eA=="}),
        ):
            assert (await docker_request(live, "POST", path, payload))[0] == 403
        assert (await docker_request(live, "DELETE", "services/shop_web"))[0] == 403

    play(story)


def test_docker_events_describe_service_and_task_changes() -> None:
    async def events(live: LiveManager, **filters: list[str]) -> list[dict[str, Any]]:
        query = {"since": "1", "filters": json.dumps(filters)}
        request = DockerRequest(method="GET", path=("events",), query=query, seconds=0)
        return [json.loads(answer.body) async for answer in live.calls.stream(FOLLOW_DOCKER, request, ANN)]

    async def story(live: LiveManager) -> None:
        await live.apply(SHOP)
        await live.settle()
        await updated(live, "shop_web", Image="a:2")
        service = live.service().id
        await docker_request(live, "DELETE", "services/shop_web")
        found = await events(live, type=["service"])
        assert [event["Action"] for event in found] == ["create", "update", "update", "remove"]
        assert {event["Actor"]["ID"] for event in found} == {service}
        assert found[1]["Actor"]["Attributes"] == {"name": "shop_web", "image.old": "a:1", "image.new": "a:2"}
        assert found[2]["Actor"]["Attributes"] == {"name": "shop_web", "updatestate.new": "updating"}
        assert "running" in {event["Action"] for event in await events(live, type=["task"], service=[service])}
        assert await events(live, type=["container"]) == []

    play(story)


def test_docker_api_returns_a_service_spec_as_the_client_sent_it_except_for_later_changes() -> None:
    async def story(live: LiveManager) -> None:
        await live.submit(RaiseLevel(level=FEATURE_LEVEL))
        container = {"Image": "a:1", "StopGracePeriod": 10**10, "Isolation": "default"}
        task = {"ContainerSpec": container, "ForceUpdate": 0, "Runtime": "container"}
        spec = {"Name": "web", "Labels": {}, "TaskTemplate": task, "Mode": {"Replicated": {"Replicas": 1}}}
        await docker_request(live, "POST", "services/create", spec)
        assert (await docker_request(live, "GET", "services/web"))[1]["Spec"] == spec

        _, own = await docker_request(live, "GET", "services/web", node="")  # as `stackd service update` does
        own["Spec"]["TaskTemplate"]["ContainerSpec"]["StopGracePeriod"] = container["StopGracePeriod"] = 5
        await docker_request(live, "POST", "services/web/update", own["Spec"], node="", version=str(own["Version"]["Index"]))
        assert (await docker_request(live, "GET", "services/web"))[1]["Spec"] == spec

        refused = await docker_request(live, "POST", "services/create", {**spec, "UpdateConfig": {"Parallelism": 1}})
        assert refused[0] == 409
        assert (await docker_request(live, "GET", "services/web"))[1]["Spec"] == spec

    play(story)


def test_swarms_default_log_driver_applies_to_new_services_of_docker_clients() -> None:
    async def story(live: LiveManager) -> None:
        await live.submit(RaiseLevel(level=FEATURE_LEVEL))
        defaults = json.dumps({"TaskDefaults": {"LogDriver": {"Name": "local"}}})
        await live.submit(UpdateCluster(principal=ANN.principal, docker_settings=defaults))
        await docker_request(
            live, "POST", "services/create", {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "a"}}}
        )
        await updated(live, "web", Image="b")
        assert live.view.specs[live.service("web").spec].spec.log == LogDriver(name="local")

    play(story)


@pytest.mark.parametrize(
    ("path", "function"),
    [("services", "service_cache.static_body"), ("tasks", "services.container_of"), ("nodes", "nodes.tls_info")],
)
def test_internal_error_in_one_object_gives_a_placeholder_in_a_docker_list(monkeypatch, path, function) -> None:
    async def story(live: LiveManager) -> None:
        await live.apply(SHOP)
        await live.settle()
        monkeypatch.setattr(f"stackd.docker_api.{function}", lambda *_: 1 / 0)
        monkeypatch.setattr(live.writer.faults, "_strict", False)
        status, (item,) = await docker_request(live, "GET", path)
        assert (status, "ZeroDivisionError" in (item.get("Labels") or item["Spec"]["Labels"])["stackd.error"]) == (200, True)
        assert [fault.work.area for fault in live.writer.faults.current(live.view)] == ["view"]
        monkeypatch.undo()
        await live.submit(UpdateCluster(principal=ANN.principal, history_limit=3))
        await docker_request(live, "GET", path)
        assert not live.writer.faults.current(live.view)

    play(story)


def test_service_filter_by_stack_omits_one_off_commands_so_docker_stack_deploy_does_not_prune_them() -> None:
    async def story(live: LiveManager) -> None:
        await live.submit(RaiseLevel(level=FEATURE_LEVEL))
        await live.apply(SHOP)
        await live.submit(StartOneOff(name="shop_web-run-1", service="shop_web", command=("sh",), principal=ANN.principal))
        by_stack = json.dumps({"label": ["com.docker.stack.namespace=shop"]})
        _, of_stack = await docker_request(live, "GET", "services", filters=by_stack)
        _, every = await docker_request(live, "GET", "services")
        assert [one["Spec"]["Name"] for one in of_stack] == ["shop_web"]
        assert {one["Spec"]["Name"] for one in every} == {"shop_web", "shop_web-run-1"}

    play(story)

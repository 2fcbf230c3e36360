"""Tests of the routing of Docker API requests between the local Docker Engine and the cluster."""

from __future__ import annotations

import asyncio
import json
from typing import Any
from urllib.parse import quote

import pytest
from msgspec.structs import replace

from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel
from stackd.spec.stack import (
    ContainerSpec,
    Mount,
    MountType,
    Port,
    Resources,
    Route,
    ServiceSettings,
    ServiceSpec,
    StackSpec,
    TaskSpec,
)
from tests.support.fakes.docker_socket import SECONDS, SHOP, DockerHost, FakeDockerEngine, with_docker


@pytest.mark.parametrize("engine", [FakeDockerEngine(), None])
def test_container_lookup_checks_the_local_docker_engine_before_the_cluster(engine: FakeDockerEngine | None) -> None:
    async def scenario(host: DockerHost) -> None:
        await host.manager.apply(SHOP)
        await host.manager.settle()
        (task,) = host.manager.tasks()
        status, body = await host.request(f"GET /v1.41/containers/shop_web.1.{task.id}/json HTTP/1.1")
        assert (status, json.loads(body)["Name"]) == (200, f"/shop_web.1.{task.id}")
        assert (await host.request(f"GET /v1.41/containers/{json.loads(body)['Id'][:12]}/json HTTP/1.1"))[0] == 200
        status, body = await host.request("GET /v1.41/containers/there/json HTTP/1.1")
        assert status == (200 if engine is not None else 404)
        for path in ("containers/nowhere/json", f"images/{task.id}/json", f"volumes/{task.id}"):
            assert (await host.request(f"GET /v1.41/{path} HTTP/1.1"))[0] == 404
        both = json.loads((await host.request(f"GET /v1.41/containers/{task.id}/json HTTP/1.1"))[1])
        assert (both["ID"], both["Status"]["ContainerStatus"]["ContainerID"]) == (task.id, both["Id"])

    with_docker(scenario, engine)


def test_hijacked_connection_relays_all_bytes_to_and_from_the_engine() -> None:
    engine = FakeDockerEngine()
    sent = bytes(range(256)) * 40_000

    async def scenario(host: DockerHost) -> None:
        reader, writer = await asyncio.open_unix_connection(str(host.socket))
        writer.write(b"POST /v1.41/echo HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n")
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 101 UPGRADED")
        writer.write(sent)
        writer.write_eof()  # the response must still arrive after a half-close
        async with asyncio.timeout(SECONDS):
            assert await reader.read() == sent + b"%d bytes" % len(sent)
        writer.close()
        async with asyncio.timeout(SECONDS):
            while engine.open:
                await asyncio.sleep(0.01)

    with_docker(scenario, engine)


def test_network_endpoints_combine_cluster_and_local_networks() -> None:
    engine = FakeDockerEngine()

    async def scenario(host: DockerHost) -> None:
        async def post(path: str, data: object, status: int = 200) -> Any:
            found = await host.post(path, data)
            assert found[0] == status, found
            return json.loads(found[1] or b"null")

        async def names(**filters: list[str]) -> list[str]:
            query = quote(json.dumps(filters))
            found = json.loads((await host.request(f"GET /v1.41/networks?filters={query} HTTP/1.1"))[1])
            return [one["Name"] for one in found if one["Scope"] == "swarm" and not one["Ingress"]]

        for name in ("used", "idle"):
            await post("/networks/create", {"Name": name, "Driver": "overlay", "Labels": {"a": name}}, 201)
        task = {"ContainerSpec": {"Image": "a"}, "Networks": [{"Target": "used"}]}
        await post("/services/create", {"Name": "web", "TaskTemplate": task}, 201)
        assert await names(dangling=["true"]) == ["idle"]
        assert await names(dangling=["false"]) == await names(label=["a=used"]) == ["used"]
        assert (await names(type=["custom"]), await names(type=["builtin"])) == (["idle", "used"], [])
        assert (await host.request("GET /v1.41/networks/used?scope=local HTTP/1.1"))[0] == 404

        await host.manager.until(lambda: host.manager.running_tasks("web") == 1, seconds=SECONDS)
        data = json.loads((await host.request("GET /v1.41/networks/used?verbose=true HTTP/1.1"))[1])
        (end,), (other,) = data["Containers"].values(), data["Services"]["web"]["Tasks"]
        assert end["Name"] == other["Name"] == f"web.1.{host.manager.tasks('web')[0].id}"
        assert end["IPv4Address"].partition("/")[0] == other["EndpointIP"] != ""
        assert [peer["Name"] for peer in data["Peers"]] == ["host1"]

        await post("/networks/create", {"Name": "used"}, 409)
        await post("/networks/create", {"Name": "docker0", "Driver": "overlay"}, 409)
        refused = await post(
            "/services/create", {"Name": "x", "TaskTemplate": {**task, "Networks": [{"Target": "docker0"}]}}, 403
        )
        assert "cannot be used with services" in refused["message"]
        for filters in ({"label": ["a=idle", "keep"]}, {"label": ["keep"], "label!": ["keep"]}, {"until": ["0"]}):
            assert (await post(f"/networks/prune?filters={quote(json.dumps(filters))}", None))["NetworksDeleted"] is None
        assert (await post("/networks/prune", None))["NetworksDeleted"] == ["idle", "plain"]
        assert await names() == ["used"]

    with_docker(scenario, engine)


def test_network_is_returned_with_its_ipam_options() -> None:
    async def scenario(host: DockerHost) -> None:
        await host.manager.writer.submit(RaiseLevel(level=FEATURE_LEVEL))
        await host.post("/networks/create", {"Name": "front", "Driver": "overlay", "IPAM": {"Options": {"a": "b"}}})
        _, body = await host.request("GET /v1.41/networks/front HTTP/1.1")
        assert json.loads(body)["IPAM"]["Options"] == {"a": "b"}

    with_docker(scenario)


def test_service_update_keeps_the_settings_that_only_stack_files_have() -> None:
    mounts = (
        Mount(type=MountType.TMPFS, target="/work", tmpfs_options=("exec",)),
        Mount(type=MountType.BIND, source="/var/run/docker.sock", target="/var/run/docker.sock"),
    )
    limits = Resources(memory_bytes=64 << 20, memory_swap_bytes=256 << 20, cpu_shares=512, cpuset="0")
    container = ContainerSpec(image="a:1", mounts=mounts, host_namespaces=("pid",))
    task = TaskSpec(container=container, limits=limits, docker_socket="engine")
    settings = ServiceSettings(pin_image=True, exposed_ports=(80,), routes=(Route(host="shop.example.org", port=80),))

    async def scenario(host: DockerHost) -> None:
        await host.manager.writer.submit(RaiseLevel(level=FEATURE_LEVEL))
        await host.manager.apply(StackSpec(name="shop", services=(ServiceSpec(name="web", task=task, settings=settings),)))
        shown = json.loads((await host.request("GET /v1.41/services/shop_web HTTP/1.1"))[1])
        sent, template = shown["Spec"], shown["Spec"]["TaskTemplate"]
        sent["Mode"]["Replicated"]["Replicas"] = 2
        template["Resources"]["Limits"]["MemoryBytes"] = 128 << 20
        template["ContainerSpec"]["Mounts"].reverse()
        assert (await host.post(f"/services/shop_web/update?version={shown['Version']['Index']}", sent))[0] == 200

        stored = host.manager.view.service_named("shop_web").submitted
        assert stored.settings == replace(settings, replicas=2, labels=stored.settings.labels)
        spec = host.manager.view.specs[stored.spec].spec
        assert (spec.limits, spec.docker_socket) == (replace(limits, memory_bytes=128 << 20), "engine")
        assert (spec.container.mounts, spec.container.host_namespaces) == (mounts[::-1], ("pid",))

    with_docker(scenario)


def test_config_label_update_requires_the_current_version() -> None:
    async def scenario(host: DockerHost) -> None:
        spec = {"Name": "page", "Data": "aGk="}
        assert (await host.post("/configs/create", {**spec, "Labels": {"a": "1"}}))[0] == 201
        seen = json.loads((await host.request("GET /configs/page HTTP/1.1"))[1])
        update = f"/configs/page/update?version={seen['Version']['Index']}"
        assert await host.post(update, {**spec, "Labels": {"b": "2"}}) == (200, b"")
        after = json.loads((await host.request("GET /configs/page HTTP/1.1"))[1])
        assert (after["Spec"], after["ID"]) == ({**spec, "Labels": {"b": "2"}}, seen["ID"])
        status, body = await host.post(update, {**spec, "Labels": {}})
        assert (status, b"out of sequence" in body) == (500, True)
        for wrong in ({"Name": "other"}, {**spec, "Data": "aG8="}):
            assert (await host.post(update, wrong))[0] == 400

    with_docker(scenario)


@pytest.mark.parametrize(("version", "status"), [("1.23", 400), ("1.24", 200), ("1.41", 200), ("1.42", 400)])
def test_docker_api_rejects_unsupported_versions(version: str, status: int) -> None:
    async def scenario(host: DockerHost) -> None:
        assert (await host.request(f"GET /v{version}/services HTTP/1.1"))[0] == status

    with_docker(scenario, FakeDockerEngine(api="1.41"))


def test_service_update_that_sets_a_restart_delay_ends_immediate_restarts() -> None:
    task = TaskSpec(container=ContainerSpec(image="a:1"))
    web = ServiceSpec(name="web", task=task, settings=ServiceSettings(restarts_at_once=True))

    async def scenario(host: DockerHost) -> None:
        await host.manager.writer.submit(RaiseLevel(level=FEATURE_LEVEL))
        await host.manager.apply(StackSpec(name="shop", services=(web,)))
        for change, expected in (({"MaxAttempts": 3}, True), ({"Delay": 10**10}, False)):
            shown = json.loads((await host.request("GET /v1.41/services/shop_web HTTP/1.1"))[1])
            shown["Spec"]["TaskTemplate"].setdefault("RestartPolicy", {}).update(change)
            assert (await host.post(f"/services/shop_web/update?version={shown['Version']['Index']}", shown["Spec"]))[0] == 200
            assert host.manager.view.service_named("shop_web").submitted.settings.restarts_at_once is expected

    with_docker(scenario)


def test_service_update_keeps_ports_that_differ_in_their_host_ip_and_refuses_memory_above_the_swap_limit() -> None:
    ports = tuple(Port(target=80, published=80, host_ip=address) for address in ("127.0.0.1", "::1"))
    task = TaskSpec(
        container=ContainerSpec(image="a:1"), ports=ports, limits=Resources(memory_bytes=64 << 20, memory_swap_bytes=96 << 20)
    )

    async def scenario(host: DockerHost) -> None:
        await host.manager.writer.submit(RaiseLevel(level=FEATURE_LEVEL))
        await host.manager.apply(StackSpec(name="shop", services=(ServiceSpec(name="web", task=task),)))
        shown = json.loads((await host.request("GET /v1.41/services/shop_web HTTP/1.1"))[1])
        sent, path = shown["Spec"], f"/services/shop_web/update?version={shown['Version']['Index']}"
        for limits in ({"MemoryBytes": 128 << 20}, {}):
            status, body = await host.post(
                path, {**sent, "TaskTemplate": {**sent["TaskTemplate"], "Resources": {"Limits": limits}}}
            )
            assert (status, "memswap_limit" in str(body)) == (400, True)
        sent["EndpointSpec"]["Ports"].append({"TargetPort": 81, "PublishedPort": 81})
        assert (await host.post(path, sent))[0] == 200
        stored = host.manager.view.specs[host.manager.view.service_named("shop_web").submitted.spec].spec
        assert stored.ports == (*ports, Port(target=81, published=81))

    with_docker(scenario)


def test_ingress_network_can_be_replaced_once_it_is_removed_but_not_by_an_encrypted_one() -> None:
    async def scenario(host: DockerHost) -> None:
        async def create(**fields: object) -> int:
            return (await host.post("/networks/create", {"Name": "mesh", "Driver": "overlay", "Ingress": True, **fields}))[0]

        await host.manager.writer.submit(RaiseLevel(level=FEATURE_LEVEL))
        assert await create() == 409
        assert (await host.request("DELETE /v1.41/networks/ingress HTTP/1.1"))[0] == 204
        assert [await create(Options={"encrypted": ""}), await create(), await create(Ingress=False)] == [400, 201, 409]
        listed = json.loads((await host.request("GET /v1.41/networks HTTP/1.1"))[1])
        assert [(one["Name"], one["Ingress"]) for one in listed] == [("mesh", True)]

    with_docker(scenario, None)

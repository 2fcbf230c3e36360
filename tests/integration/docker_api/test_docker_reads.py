"""Tests of read-only Docker CLI commands against a cluster and the node's Docker Engine."""

from __future__ import annotations

import asyncio

import pytest

from stackd.spec.stack import ContainerSpec, ServiceSettings, ServiceSpec, StackSpec, TaskSpec
from tests.support.fakes.docker_socket import SECONDS, DockerHost, FakeDockerEngine, with_docker

pytestmark = pytest.mark.needs("docker")

SHOP = StackSpec(
    name="shop",
    services=(
        ServiceSpec(
            name="web",
            task=TaskSpec(container=ContainerSpec(image="busybox:1", command=("sleep", "9"))),
            settings=ServiceSettings(replicas=2, labels=(("tier", "front"),)),
        ),
    ),
)


def test_docker_cli_lists_and_inspects_the_clusters_objects() -> None:
    async def scenario(host: DockerHost) -> None:
        await host.manager.apply(SHOP)
        await host.manager.settle()
        (service,) = await host.docker_json("service", "ls", "--filter", "label=tier=front")
        assert (service["Name"], service["Replicas"], service["Image"]) == ("shop_web", "2/2", "busybox:1")
        tasks = await host.docker_json("service", "ps", "shop_web")
        assert [(task["Name"], task["Node"]) for task in tasks] == [("shop_web.1", "host1"), ("shop_web.2", "host1")]
        assert [task["Name"] for task in await host.docker_json("stack", "ps", "shop")] == ["shop_web.1", "shop_web.2"]
        assert [(stack["Name"], stack["Services"]) for stack in await host.docker_json("stack", "ls")] == [("shop", "1")]
        (node,) = await host.docker_json("node", "ls")
        assert (node["Hostname"], node["Self"], node["ManagerStatus"]) == ("host1", True, "Leader")
        (info,) = await host.docker_json("info")
        assert (info["Swarm"]["LocalNodeState"], info["Swarm"]["Nodes"]) == ("active", 1)
        pretty = await host.docker("service", "inspect", "--pretty", "shop_web")
        assert "Args:\t\tsleep 9" in pretty.out
        assert "no such service: nope" in (await host.docker("service", "inspect", "nope")).err
        assert "invalid filter 'bogus'" in (await host.docker("service", "ls", "--filter", "bogus=1")).err
        assert "without a Docker Engine" in (await host.docker("ps")).err

    with_docker(scenario)


def test_non_swarm_requests_are_proxied_to_the_docker_engine() -> None:
    engine = FakeDockerEngine(oldest="1.44", api="1.50")

    async def scenario(host: DockerHost) -> None:
        assert [one["Names"] for one in await host.docker_json("ps")] == ["there"]
        assert [one["Name"] for one in await host.docker_json("network", "ls")] == [
            "bridge",
            "ingress",
        ]  # stackd's own networks are hidden
        status, _ = await host.request("GET /v1.24/containers/json HTTP/1.1")
        assert status == 200
        assert engine.heads[-1].startswith(b"GET /v1.44/containers/json ")
        reader, writer = await asyncio.open_unix_connection(str(host.socket))
        writer.write(b"POST /v1.44/echo HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n")
        head = await reader.readuntil(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 101 UPGRADED")
        sent = bytes(range(256)) * 20_000
        writer.write(sent)
        writer.write_eof()  # the response must still arrive after a half-close
        async with asyncio.timeout(SECONDS):
            assert await reader.read() == sent + b"%d bytes" % len(sent)
        writer.close()

    with_docker(scenario, engine)


def test_proxy_closes_engine_connections_when_clients_disconnect() -> None:
    engine = FakeDockerEngine()

    async def scenario(host: DockerHost) -> None:
        clients = []
        for path in (b"events", b"containers/there/logs") * 10:
            reader, writer = await asyncio.open_unix_connection(str(host.socket))
            writer.write(b"GET /v1.41/%s HTTP/1.1\r\nHost: x\r\n\r\n" % path)
            await reader.readuntil(b"\r\n\r\n")
            clients.append(writer)
        async with asyncio.timeout(SECONDS):
            while engine.open < len(clients):
                await asyncio.sleep(0.01)
        for writer in clients:
            writer.transport.abort()
        async with asyncio.timeout(SECONDS):
            while engine.open:
                await asyncio.sleep(0.01)

    with_docker(scenario, engine)


@pytest.mark.parametrize(
    ("request_line", "status"),
    [
        ("GET /v1.41/services?filters={ HTTP/1.1", 400),
        ("GET /v1.41/nothing/there HTTP/1.1", 404),
        ("GET /v1.12/services HTTP/1.1", 400),
        ("GET /v1.41/services/a/b/c HTTP/1.1", 404),
        ("GET /services HTTP/1.1", 200),
    ],
)
def test_docker_api_returns_the_expected_status_codes(request_line: str, status: int) -> None:
    async def scenario(host: DockerHost) -> None:
        answer = await host.request(request_line)
        assert answer[0] == status
        assert status == 200 or b'{"message":"' in answer[1]

    with_docker(scenario, FakeDockerEngine())

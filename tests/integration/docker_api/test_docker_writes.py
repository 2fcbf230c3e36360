"""Tests that modify a cluster with the Docker CLI and docker-py."""

from __future__ import annotations

import asyncio
import shlex
from pathlib import Path
from typing import Any

import pytest
from docker import DockerClient
from docker.api import APIClient
from docker.errors import NotFound
from docker.types import ConfigReference, EndpointSpec, Resources, SecretReference, ServiceMode, UpdateConfig
from msgspec.structs import replace

from stackd.base.time import SECOND
from tests.support.builders.live_manager import a_log_line
from tests.support.fakes.docker_socket import DockerHost, with_docker
from tests.support.fakes.exec_node import FakeExecNode

pytestmark = pytest.mark.needs("docker")

STACK = """
version: "3.8"
services:
  web:
    image: nginx:1
    networks: [front]
    configs: [{source: page, target: /page}]
    secrets: [key]
    deploy: {replicas: 2, labels: {tier: front}, update_config: {parallelism: 2, order: start-first}}
networks: {front: {}}
configs: {page: {file: ./page}}
secrets: {key: {file: ./page}}
"""


async def done(host: DockerHost, line: str) -> str:
    ended = await host.docker(*shlex.split(line))
    assert ended.code == 0, ended.err
    return ended.out


def test_commands_of_the_swarm_mode_tutorial_work_unchanged() -> None:
    async def scenario(host: DockerHost) -> None:
        progress = await done(host, "service create --replicas 1 --name helloworld alpine ping docker.com")
        assert "converged" in progress
        await done(host, "service scale --detach helloworld=3")
        await done(host, "service update --detach --image alpine:3 --update-delay 10s --env-add A=1 helloworld")
        (service,) = await host.docker_json("service", "ls")
        assert (service["Image"], service["Replicas"].partition("/")[2]) == ("alpine:3", "3")
        await done(host, "service rollback --detach helloworld")
        assert "alpine:latest" in await done(host, "service inspect --pretty helloworld")
        await done(host, "network create --driver overlay --attachable inner")
        await done(host, "service update --detach --network-add inner helloworld")
        assert "helloworld is using it" in (await host.docker("network", "rm", "inner")).err
        await done(host, "service rm helloworld")
        await done(host, "network rm inner")
        assert await host.docker_json("service", "ls") == []

    with_docker(scenario)


def test_docker_stack_deploy_is_idempotent_and_stack_rm_removes_everything(tmp_path: Path) -> None:
    (tmp_path / "stack.yml").write_text(STACK)
    (tmp_path / "page").write_text("hello")

    async def scenario(host: DockerHost) -> None:
        deploy = f"stack deploy --resolve-image=never -c {tmp_path}/stack.yml shop"
        await done(host, deploy)
        before = host.manager.service()
        assert [(one["Name"], one["Services"]) for one in await host.docker_json("stack", "ls")] == [("shop", "1")]
        await done(host, deploy)
        assert replace(host.manager.service(), version=before.version) == before  # like Swarm, any update takes a version
        await host.manager.until(lambda: host.manager.running_tasks() == 2, seconds=20)
        can_wait = "--detach" in (await host.docker("stack", "rm", "--help")).out  # since Docker 26
        await done(host, "stack rm --detach=false shop" if can_wait else "stack rm shop")
        view = host.manager.view
        await host.manager.until(lambda: not [*view.networks, *view.configs, *view.secrets], seconds=20)

    with_docker(scenario)


def test_docker_py_update_with_an_unchanged_spec_changes_only_the_version() -> None:
    def scripted(address: str) -> dict[str, Any]:
        client = APIClient(base_url=address, version="1.41")
        try:
            made = client.create_service({"ContainerSpec": {"Image": "alpine"}}, name="api", labels={"a": "b"})
            shown = client.inspect_service(made["ID"])
            spec, version = shown["Spec"], shown["Version"]["Index"]
            (task,) = client.tasks({"service": "api"})
            client.update_service(
                made["ID"], version, spec["TaskTemplate"], spec["Name"], spec["Labels"], spec["Mode"], fetch_current_spec=True
            )
            again: dict[str, Any] = client.inspect_service(made["ID"])
            assert again["Version"]["Index"] > version
            assert "PreviousSpec" not in again
            assert [(kept["ID"], kept["ServiceID"]) for kept in client.tasks({"service": "api"})] == [(task["ID"], made["ID"])]
            assert client.remove_service("api")
            return shown
        finally:
            client.close()

    async def scenario(host: DockerHost) -> None:
        shown = await asyncio.to_thread(scripted, f"unix://{host.socket}")
        assert shown["Spec"]["Labels"] == {"a": "b"}

    with_docker(scenario)


def test_docker_py_manages_services_with_networks_configs_and_secrets() -> None:
    def scripted(address: str) -> None:
        client = DockerClient(base_url=address, version="1.41")
        try:
            network = client.networks.create("front", driver="overlay", labels={"a": "b"})
            config, secret = client.configs.create(name="page", data=b"hello"), client.secrets.create(name="key", data=b"x")
            service = client.services.create(
                "alpine",
                ["sleep", "9"],
                name="web",
                networks=["front"],
                env=["A=1"],
                mode=ServiceMode("replicated", 2),
                configs=[ConfigReference(config.id, "page", "/page")],
                secrets=[SecretReference(secret.id, "key")],
                endpoint_spec=EndpointSpec(ports={8080: 80}),
                mounts=["data:/data:ro"],
                resources=Resources(mem_limit=1 << 26),
                update_config=UpdateConfig(parallelism=0, order="start-first"),
            )
            spec, container = service.attrs["Spec"], service.attrs["Spec"]["TaskTemplate"]["ContainerSpec"]
            assert spec["TaskTemplate"]["Networks"] == [{"Target": network.id}]
            assert [mount["Source"] for mount in container["Mounts"]] == ["data"]
            assert spec["EndpointSpec"]["Ports"][0]["PublishedPort"] == 8080
            assert service.scale(3)
            service.reload()
            client.api.update_service(
                service.id,
                service.version,
                task_template=service.attrs["Spec"]["TaskTemplate"],
                name="web",
                mode=service.attrs["Spec"]["Mode"],
                endpoint_spec=service.attrs["Spec"]["EndpointSpec"],
                update_config=service.attrs["Spec"]["UpdateConfig"],
            )
            before, tasks = service.attrs["Spec"]["TaskTemplate"], {task["ID"] for task in service.tasks()}
            service.reload()
            assert (service.attrs["Spec"]["TaskTemplate"], len(tasks)) == (before, 3)
            assert service.update(name="web", image="alpine:3", mode=ServiceMode("replicated", 3))["Warnings"] is None
            assert b"".join(service.logs(stdout=True)) == b""
            assert [node.attrs["Description"]["Hostname"] for node in client.nodes.list()] == ["host1"]
            assert [one.name for one in client.services.list(filters={"name": "web"})] == ["web"]
            assert client.configs.get("page").attrs["Spec"]["Data"] == "aGVsbG8="
            assert "Data" not in client.secrets.get("key").attrs["Spec"]
            assert service.remove()
            with pytest.raises(NotFound):
                client.services.get("web")
            assert (config.remove(), secret.remove()) == (True, True)
            network.remove()
        finally:
            client.close()

    async def scenario(host: DockerHost) -> None:
        await asyncio.to_thread(scripted, f"unix://{host.socket}")

    with_docker(scenario)


def test_docker_exec_runs_a_command_in_a_task_on_another_node() -> None:
    async def scenario(host: DockerHost) -> None:
        async with asyncio.TaskGroup() as group:
            host.manager.logs.commands = FakeExecNode(group).session
            await done(host, "service create --detach --no-resolve-image --name web alpine")
            await host.manager.until(lambda: host.manager.running_tasks("web") == 1, seconds=20)
            (task,) = host.manager.tasks("web")
            ended = await host.docker("exec", "-e", "A=1", f"web.1.{task.id}", "sh", "-c", "echo $A; echo wrong >&2; exit 7")
            assert ended == (7, "1\n", "wrong\n")
            container = await done(host, f"inspect --format {{{{.Status.ContainerStatus.ContainerID}}}} {task.id[:12]}")
            missing = await host.docker("exec", container[:12], "no-such-program")
            assert "not found in $PATH" in missing.err
            assert (await host.docker("exec", "nothing", "ls")).code == 1

    with_docker(scenario)


def test_docker_service_logs_and_events_report_the_service() -> None:
    async def scenario(host: DockerHost) -> None:
        await done(host, "service create --detach --no-resolve-image --name web --tty=false alpine")
        (task,) = host.manager.tasks("web")
        host.manager.logs.lines[task.id] = [a_log_line(SECOND, b"one"), a_log_line(2 * SECOND, b"two")]
        logs = await done(host, "service logs --timestamps web")
        assert [line.split(" | ")[1] for line in logs.replace("    |", " |").splitlines()] == ["one", "two"]
        assert f"web.1.{task.id[:12]}@host1" in logs
        assert await done(host, f"service logs --raw {task.id}") == "one\ntwo\n"
        await host.manager.until(lambda: host.manager.running_tasks("web") == 1, seconds=20)
        await done(host, "service rm web")
        events = await done(host, "events --since 1 --until 0s --filter service=web --format '{{.Type}} {{.Action}}'")
        assert events.splitlines()[0] == "service create"
        assert {"task running", "service remove"} <= set(events.splitlines())

    with_docker(scenario)

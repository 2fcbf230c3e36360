"""Cluster networks as local Docker bridges: name resolution, creation and cleanup."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import msgspec
import pytest

from stackd.agent.executor.base import Controller, TaskContext
from stackd.agent.executor.docker import DockerExecutor
from stackd.base.errors import TaskFault
from stackd.spec.stack import NetworkAttachment, NetworkSpec, Port
from tests.support.builders.docker import SERVING, a_context

if TYPE_CHECKING:
    from tests.integration.docker.conftest import DockerHarness

pytestmark = [pytest.mark.needs("root", "docker")]
Run = Callable[..., None]

FRONT = NetworkSpec(name="shop_front")
BACK = NetworkSpec(name="shop_back", internal=True)


def on(*networks: NetworkSpec, alias: str = "web", **more: Any) -> TaskContext:
    """Return a task that joins `networks` as `alias`. Its upstream DNS server is a closed port, so other lookups fail fast."""
    attachments = tuple(NetworkAttachment(network=network.name, aliases=(alias,)) for network in networks)
    context = a_context(
        SERVING, task={"networks": attachments, **more}, dns_servers=("127.0.0.1",), dns_options=("timeout:1", "attempts:1")
    )
    return TaskContext(context.assignment, context.spec, context.files, {network.name: network for network in networks})


def of_stack(stack: str, context: TaskContext, service: str = "db") -> TaskContext:
    assignment = msgspec.structs.replace(context.assignment, stack=stack, service=f"{stack}_{service}")
    return dataclasses.replace(context, assignment=assignment)


def on_predefined(name: str) -> TaskContext:
    return a_context(SERVING, task={"networks": (NetworkAttachment(network=name),)})


async def running(executor: DockerExecutor, context: TaskContext) -> tuple[Controller, str]:
    task = executor.controller(context)
    await task.prepare()
    return task, (await task.start()).container_id


def networks_of(bench: DockerHarness) -> list[str]:
    output = bench.dockerd.docker("network", "ls", "--filter", f"label=stackd.data={bench.data_id}", "--format", "{{.Name}}")
    return sorted(name.removeprefix(f"stackd-{bench.data_id[:8]}-") for name in output.split())


def reaches(bench: DockerHarness, container: str, name: str) -> bool:
    try:
        bench.dockerd.docker("exec", container, "ping", "-c", "1", "-W", "2", name)
    except RuntimeError:
        return False
    return True


def test_service_names_resolve_only_for_containers_on_the_same_docker_network(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.executor() as executor:
            _, web = await running(executor, on(FRONT, alias="web"))
            db = on(FRONT, BACK, alias="db")
            await running(executor, db)
            _, outsider = await running(executor, on(BACK, alias="stranger"))
            for name in ("db", "tasks.db", "shop_web", "tasks.shop_web", db.assignment.name):
                assert reaches(bench, web, name), name
            assert reaches(bench, outsider, "db")
            assert not reaches(bench, web, "stranger")
            assert not reaches(bench, outsider, "web")

    run(scenario)


def test_short_name_shared_by_two_stacks_resolves_to_the_containers_own_stack(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.executor() as executor:
            theirs, ours = of_stack("one", on(FRONT, alias="db")), of_stack("two", on(FRONT, alias="db"))
            app, other = of_stack("two", on(FRONT, alias="app"), "app"), of_stack("three", on(FRONT, alias="app"), "app")
            executor.controller(ours)  # registered now, but created after the task that looks it up
            _, client = await running(executor, app)
            _, outsider = await running(executor, other)
            await running(executor, theirs)
            assert not reaches(bench, client, "db")
            assert reaches(bench, client, "one_db")
            assert reaches(bench, outsider, "db")
            _, db = await running(executor, ours)
            (network,) = bench.dockerd.inspect(db)["NetworkSettings"]["Networks"].values()
            for _ in range(5):
                assert f"({network['IPAddress']})" in bench.dockerd.docker("exec", client, "ping", "-c", "1", "db")

    run(scenario)


def test_docker_network_is_created_for_its_first_task_and_removed_after_its_last(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.executor() as executor:
            first, _ = await running(executor, on(FRONT))
            second, _ = await running(executor, on(FRONT, BACK))
            assert networks_of(bench) == ["shop_back", "shop_front"]
            await first.remove()
            assert networks_of(bench) == ["shop_back", "shop_front"]
            await second.remove()
            assert networks_of(bench) == []

    run(scenario)


def test_restarted_daemon_recovers_which_tasks_use_each_docker_network(bench: DockerHarness, run: Run) -> None:
    kept, lost = on(FRONT), on(BACK)

    async def scenario() -> None:
        async with bench.executor() as executor:
            await running(executor, kept)
            _, gone = await running(executor, lost)
        bench.dockerd.docker("rm", "--force", gone)
        async with bench.executor() as executor:
            third, _ = await running(executor, on(FRONT))
            assert networks_of(bench) == ["shop_front"]
            await third.remove()
            assert networks_of(bench) == ["shop_front"]
            await executor.controller(kept).remove()
            assert networks_of(bench) == []

    run(scenario)


def test_repeating_a_tasks_setup_connects_its_container_to_any_missing_networks(bench: DockerHarness, run: Run) -> None:
    context = on(FRONT, BACK)

    async def scenario() -> None:
        async with bench.executor() as executor:
            prepared = await executor.controller(context).prepare()
            bench.dockerd.docker("network", "disconnect", f"stackd-{bench.data_id[:8]}-shop_back", prepared.container_id)
            _, container = await running(executor, context)
            assert len(bench.dockerd.inspect(container)["NetworkSettings"]["Networks"]) == 2

    run(scenario)


def test_host_none_and_bridge_networks_map_to_dockers_network_modes(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.executor() as executor:
            for name in ("host", "none", "bridge"):
                _, container = await running(executor, on_predefined(name))
                assert bench.dockerd.inspect(container)["HostConfig"]["NetworkMode"] == name
                assert list(bench.dockerd.inspect(container)["NetworkSettings"]["Networks"]) == [name]

    run(scenario)


def test_container_with_only_internal_networks_joins_the_bridge_to_publish_a_port(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.executor() as executor:
            _, container = await running(executor, on(BACK, ports=(Port(target=80),)))
            seen = bench.dockerd.inspect(container)["NetworkSettings"]
            assert "bridge" in seen["Networks"]
            assert seen["Ports"]["80/tcp"][0]["HostPort"]

    run(scenario)


def test_users_docker_network_with_the_same_name_is_left_alone(bench: DockerHarness, run: Run) -> None:
    bench.dockerd.docker("network", "create", "shop_front")

    async def scenario() -> None:
        async with bench.executor() as executor:
            task, container = await running(executor, on(FRONT))
            assert "shop_front" not in bench.dockerd.inspect(container)["NetworkSettings"]["Networks"]
            await task.remove()

    try:
        run(scenario)
        assert json.loads(bench.dockerd.docker("network", "inspect", "shop_front"))
    finally:
        bench.dockerd.docker("network", "rm", "shop_front")


def test_ipv6_docker_network_without_a_pool_gets_a_unique_local_subnet(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.executor() as executor:
            _, container = await running(executor, on(NetworkSpec(name="six", ipv6=True)))
            (network,) = bench.dockerd.inspect(container)["NetworkSettings"]["Networks"].values()
            assert network["GlobalIPv6Address"].startswith("fd")

    run(scenario)


def test_externally_removed_docker_network_is_recreated_for_the_next_task(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.executor() as executor:
            first = executor.controller(on(FRONT))
            await first.prepare()
            bench.dockerd.docker("network", "rm", f"stackd-{bench.data_id[:8]}-shop_front")
            with pytest.raises(TaskFault, match="not found"):
                await first.start()
            await running(executor, on(FRONT))

    run(scenario)

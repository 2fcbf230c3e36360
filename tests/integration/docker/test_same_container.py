"""A task takes over the stopped container of another, with its own addresses, files, name and log."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from stackd.agent.executor.base import Controller, TaskContext
from stackd.agent.executor.docker import DockerExecutor
from stackd.agent.executor.storage import Layer
from stackd.base.time import Instant
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import FileRef, Healthcheck, LogDriver, NetworkAttachment, NetworkSpec
from tests.integration.docker.conftest import DockerHarness
from tests.integration.docker.container_networks_support import with_overlay
from tests.support.builders.docker import IMAGE, a_context, shell
from tests.support.contracts.same_container_contract import SameContainerCase, check_same_container, find_layer, run_shell
from tests.support.hosts.dockerd import private_dockerd
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("root", "docker", "net")

Run = Callable[..., None]

COUNT = shell("echo run >> /runs; echo start $(wc -l < /runs); exec sleep 1000000")


def a_counter(**settings: object) -> TaskContext:
    return a_context(COUNT, stop_signal="SIGKILL", **settings)


def assigned(context: TaskContext, **fields: object) -> TaskContext:
    return replace(context, assignment=msgspec.structs.replace(context.assignment, **fields))


async def start(executor: DockerExecutor, context: TaskContext, layer: Layer | None = None) -> Controller:
    """Start a task, and wait until it has written its line."""
    task = executor.controller(context)
    if layer is not None:
        assert await task.take_over(layer) == ""
    await task.prepare()
    await task.prestart()
    await task.start()
    async for _ in task.logs(follow=True, tail=-1, since=Instant(0)):
        break
    return task


async def retire(executor: DockerExecutor, context: TaskContext, task: Controller) -> Layer:
    await task.stop()
    layer = await executor.storage.set_aside(await find_layer(executor, context), f"layer-{context.id}")
    await task.remove()
    return layer


async def lines_of(task: Controller) -> list[bytes]:
    return [line.line async for block in task.logs(follow=False, tail=-1, since=Instant(0)) for line in block]


def test_docker_executor_keeps_the_contract(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with AsyncExitStack() as daemon:

            async def restart_daemon() -> DockerExecutor:
                await daemon.aclose()
                return await daemon.enter_async_context(bench.executor())

            await check_same_container(SameContainerCase(a_counter(), ("/file",), restart_daemon))
        assert not bench.containers()

    run(scenario)


def test_successor_has_its_own_address_name_and_log_and_gets_the_secrets_again(bench: DockerHarness, run: Run) -> None:
    files = {
        "files": {"c": b"setting", "s": b"sesame"},
        "configs": (FileRef(source="conf", target="/conf", digest="c"),),
        "secrets": (FileRef(source="key", target="key", digest="s"),),
    }
    first = with_overlay(a_counter(**files), {"front": "10.9.0.2"})
    second = assigned(with_overlay(a_counter(**files), {"front": "10.9.0.3"}), desired=TaskState.READY)

    async def scenario() -> None:
        async with bench.executor() as executor:
            layer = await retire(executor, first, await start(executor, first))
            assert await executor.controller(second).take_over(layer) == ""
        shutil.rmtree(bench.memory, ignore_errors=True)  # as a reboot does
        async with bench.executor() as executor:
            executor.storage.restore_kept([layer])
            task = await start(executor, second)
            await executor.controller(first).remove()  # the manager deletes it long after its container has moved on
            assert await executor.known_tasks() == (second.id,)
            assert await run_shell(task, "cat /conf /run/secrets/key; ls /.stackd/enter") == "settingsesame/.stackd/enter"
            assert await run_shell(task, "hostname -i; ip -o address | grep -c 10.9.0.2/") == "10.9.0.3\n0"
            assert bench.dockerd.inspect(layer.place)["Name"] == f"/{second.assignment.name}"
            assert await lines_of(task) == [b"start 2"]
            assert (await task.log_files()).path.read_text().count("start") == 1
            await task.stop()
            await task.remove()
            await executor.storage.remove_kept(layer)
            assert await executor.known_tasks() == ()
        assert not bench.containers()
        assert not bench.memory.exists()
        assert not [path for name in ("tasks", "configs", "handovers") for path in bench.state_dir.glob(f"{name}/*")]

    run(scenario)


@pytest.mark.long
def test_log_that_only_docker_can_read_has_no_earlier_line(bench: DockerHarness, run: Run) -> None:
    first, second = (a_counter(task={"log": LogDriver(name="local")}) for _ in range(2))

    async def scenario() -> None:
        async with bench.executor() as executor:
            layer = await retire(executor, first, await start(executor, first))
            assert await lines_of(await start(executor, second, layer)) == [b"start 2"]

    run(scenario)


@pytest.mark.long
def test_earlier_health_checks_do_not_count(bench: DockerHarness, run: Run) -> None:
    check = Healthcheck(test=("CMD-SHELL", "echo not yet; [ $(wc -l < /runs) = 2 ]"), interval_ns=10**8, retries=2)
    first, second = (a_counter(healthcheck=check) for _ in range(2))

    async def scenario() -> None:
        async with bench.executor() as executor:
            task = executor.controller(first)
            await task.prepare()
            with pytest.raises(Exception, match="unhealthy container"):
                await task.start()
            layer = await retire(executor, first, task)
            assert await (await start(executor, second, layer)).startup() is None

    run(scenario)


@pytest.mark.long
def test_container_joins_a_docker_network_that_was_created_again(bench: DockerHarness, run: Run) -> None:
    network = {"networks": (NetworkAttachment(network="back", aliases=("web",)),)}
    first, second = (replace(a_counter(task=network), networks={"back": NetworkSpec(name="back")}) for _ in range(2))

    async def scenario() -> None:
        async with bench.executor() as executor:
            layer = await retire(executor, first, await start(executor, first))
            assert "-back" not in bench.dockerd.docker("network", "ls")
            task = await start(executor, second, layer)
            assert await run_shell(task, "ping -c1 web > /dev/null && wc -l < /runs") == "2"
        async with bench.executor() as executor:
            executor.storage.restore_kept([layer])
            task = executor.controller(second)
            await task.stop()
            await task.remove()
            assert "-back" not in bench.dockerd.docker("network", "ls")

    run(scenario)


@pytest.mark.long
def test_container_that_shares_a_network_needs_the_same_container_to_own_it(bench: DockerHarness, run: Run) -> None:
    owners = [a_counter() for _ in range(3)]
    users = [assigned(a_counter(task={"network_of": "shop_vpn"}), network_task=owner.id) for owner in owners]

    async def scenario() -> None:
        async with bench.executor() as executor:
            owner = await start(executor, owners[0])
            user_layer = await retire(executor, users[0], await start(executor, users[0]))
            await start(executor, owners[1], await retire(executor, owners[0], owner))
            user = await start(executor, users[1], user_layer)
            assert await run_shell(user, "wc -l < /runs") == "2"
            await user.stop()
            await user.remove()
            await start(executor, owners[2])
            assert "earlier container of shop_vpn" in await executor.controller(users[2]).take_over(user_layer)

    run(scenario)


@pytest.mark.long
def test_container_that_a_user_has_started_is_stopped_before_it_is_taken_over(bench: DockerHarness, run: Run) -> None:
    first, second = a_counter(), a_counter()

    async def scenario() -> None:
        async with bench.executor() as executor:
            layer = await retire(executor, first, await start(executor, first))
            bench.dockerd.docker("start", layer.place)
            assert await executor.controller(second).take_over(layer) == ""
            assert not bench.dockerd.inspect(layer.place)["State"]["Running"]

    run(scenario)


@pytest.mark.long
def test_successor_still_asks_the_name_servers_of_dockerd(tmp_path: Path, run: Run) -> None:
    first, second = (with_overlay(a_counter(), {"front": address}) for address in ("10.9.0.2", "10.9.0.3"))

    async def scenario(bench: DockerHarness) -> None:
        async with bench.executor() as executor:
            layer = await retire(executor, first, await start(executor, first))
            task = await start(executor, second, layer)
            record = executor._host.container_networks.record_of(second.id)
            await task.stop()
            await task.remove()
            assert record.resolver.servers == ("127.0.0.99",)

    with private_dockerd() as engine:
        engine.stop()
        engine.settings["dns"] = ["127.0.0.99"]
        engine.start()
        engine.import_image(IMAGE, busybox_archive())
        run(lambda: scenario(DockerHarness(engine, tmp_path / "docker")))

"""Several containers of a service behind one published port."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from stackd.agent.executor.base import Controller, TaskContext
from stackd.agent.executor.docker import DockerExecutor
from stackd.base.errors import Retry, TaskFault
from stackd.base.time import SECOND, Duration
from stackd.spec.stack import Healthcheck, Port, PublishMode
from tests.support.builders.docker import a_context, shell
from tests.support.hosts.node import free_port

if TYPE_CHECKING:
    from tests.integration.docker.conftest import DockerHarness

pytestmark = pytest.mark.needs("root", "docker")

Run = Callable[..., None]


def a_greeter(name: str, port: int, mode: PublishMode = PublishMode.INGRESS, **container: object) -> TaskContext:
    """Return a web server task that responds with `name`."""
    serve = shell(f"mkdir /www; echo {name} > /www/index.html; exec httpd -f -p 8080 -h /www")
    ports = (Port(target=8080, published=port, mode=mode),)
    return a_context(serve, task={"ports": ports}, stop_signal="SIGKILL", **container)


async def up(executor: DockerExecutor, context: TaskContext) -> Controller:
    task = executor.controller(context)
    await task.prepare()
    await task.start()
    return task


def greeting(port: int, host: str = "127.0.0.1") -> str:
    with urllib.request.urlopen(f"http://{host}:{port}/", timeout=5) as answer:
        return str(answer.read().decode().strip())


async def expect_backends(port: int, expected: set[str]) -> None:
    """Send requests until every `expected` server has responded, and assert that no other server does."""
    seen: set[str] = set()
    async with asyncio.timeout(10):
        while seen != expected:
            try:
                seen.add(await asyncio.to_thread(greeting, port))
            except OSError:
                assert not seen, "no request may fail after the first response"
                await asyncio.sleep(0.05)
            assert seen <= expected


def test_published_port_balances_across_all_running_containers_of_a_service(bench: DockerHarness, run: Run) -> None:
    port = free_port()

    async def scenario() -> None:
        async with bench.executor() as executor:
            assert "ports-shared" in (await executor.describe()).features
            first = await up(executor, a_greeter("a", port))
            await expect_backends(port, {"a"})
            second = await up(executor, a_greeter("b", port))
            await expect_backends(port, {"a", "b"})
            assert greeting(port, "[::1]") in "ab"
            await first.stop()
            await expect_backends(port, {"b"})
            await second.stop()
            with pytest.raises(urllib.error.URLError, match="refused"):
                greeting(port)
            for task in (first, second):
                await task.remove()

    run(scenario)


def test_published_port_sends_traffic_to_a_container_only_once_it_is_healthy(bench: DockerHarness, run: Run) -> None:
    port = free_port()
    check = Healthcheck(test=("CMD", "test", "-e", "/healthy"), interval_ns=Duration(SECOND // 5), retries=100)

    async def scenario() -> None:
        async with bench.executor() as executor:
            await up(executor, a_greeter("a", port))
            await expect_backends(port, {"a"})
            new = executor.controller(a_greeter("b", port, healthcheck=check))
            container = (await new.prepare()).container_id
            starting = asyncio.create_task(new.start())
            await asyncio.sleep(0.5)
            assert {greeting(port) for _ in range(6)} == {"a"}
            await asyncio.to_thread(bench.dockerd.docker, "exec", container, "touch", "/healthy")
            await starting
            await expect_backends(port, {"a", "b"})

    run(scenario)


def test_published_port_reaches_the_same_containers_after_a_daemon_restart(bench: DockerHarness, run: Run) -> None:
    port = free_port()

    async def scenario() -> None:
        contexts = [a_greeter(name, port) for name in "ab"]
        async with bench.executor() as executor:
            for context in contexts:
                await up(executor, context)
            await expect_backends(port, {"a", "b"})
        await expect_backends(port, {"a", "b"})
        async with bench.executor() as executor:
            await expect_backends(port, {"a", "b"})
            old = executor.controller(contexts[0])
            assert await old.adopt() is not None
            await old.stop()
            await expect_backends(port, {"b"})

    run(scenario)


def test_replicas_cannot_share_published_ports_while_a_container_from_an_older_stackd_runs(
    bench: DockerHarness, run: Run
) -> None:
    port = free_port()

    async def scenario() -> None:
        context = a_greeter("a", port)
        async with bench.executor() as executor:
            executor._host.ports.engine_network = None  # behave like a version without port sharing
            await up(executor, context)
            await expect_backends(port, {"a"})
        async with bench.executor() as executor:
            assert "ports-shared" not in (await executor.describe()).features
            old = executor.controller(context)
            await old.adopt()
            await expect_backends(port, {"a"})
            await old.stop()
            assert "ports-shared" in (await executor.describe()).features
            await up(executor, a_greeter("b", port))
            await expect_backends(port, {"b"})

    run(scenario)


def test_host_mode_port_is_published_by_docker_for_a_single_container(bench: DockerHarness, run: Run) -> None:
    port = free_port()

    async def scenario() -> None:
        async with bench.executor() as executor:
            first = await up(executor, a_greeter("a", port, PublishMode.HOST))
            await expect_backends(port, {"a"})
            assert "ports-shared" in (await executor.describe()).features
            for mode in PublishMode:
                second = executor.controller(a_greeter("b", port, mode))
                await second.prepare()
                with pytest.raises(TaskFault, match=r"already (allocated|in use)") as raised:
                    await second.start()
                assert (raised.value.code, raised.value.retry) == ("agent.docker.port_in_use", Retry.NEVER)
            await first.stop()

    run(scenario)


def test_port_shared_by_replicas_preserves_the_source_address_of_remote_clients(tmp_path: Path) -> None:
    inner = Path(__file__).with_name("remote_clients.py")
    command = ["unshare", "--net", sys.executable, str(inner), str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=150)
    assert done.returncode == 0, done.stdout + done.stderr

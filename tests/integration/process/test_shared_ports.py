"""Tests of several process tasks of a service sharing one published port, with real clients."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import textwrap
import threading
import time
from pathlib import Path

import pytest

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.process.controller import ProcessController
from stackd.base.errors import TaskFault
from stackd.base.time import SECOND, Duration
from stackd.net.ports import backend
from stackd.spec.stack import Healthcheck, Mount, MountType, Port, PublishMode
from tests.support.hosts.node import free_port
from tests.support.hosts.process_host import (
    GRACE_PERIOD,
    ProcessHarness,
    a_task,
    assert_no_leaks,
    drive,
    host_resources,
    output_of,
    until,
    until_logged,
)

pytestmark = pytest.mark.needs("root", "net")


@pytest.fixture(params=["rules", "relay"])
def either_way(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run the test twice: with nftables and with the userspace relay."""
    if request.param == "relay":
        monkeypatch.setattr(backend, "open_nft", lambda: None)


GREETER = textwrap.dedent("""
    import socket, sys, time
    name, kind, seconds = sys.argv[1], sys.argv[2], float(sys.argv[3])
    if kind == "udp":
        with socket.socket(type=socket.SOCK_DGRAM) as server:
            server.bind(("", 80))
            print("up", flush=True)
            while True:
                _, client = server.recvfrom(99)
                server.sendto(name.encode(), client)
    with socket.create_server(("", 80)) as server:
        print("up", flush=True)
        while True:
            client, _ = server.accept()
            print("asked", flush=True)
            time.sleep(seconds)
            client.sendall(name.encode())
            client.close()
""")


def a_greeter(name: str, port: int, protocol: str = "tcp", seconds: float = 0, **more: object) -> TaskContext:
    """Return a task that sends its name to each client after a delay of `seconds`."""
    ports = (Port(target=80, published=port, protocol=protocol),)
    return a_task("python3", "-c", GREETER, name, protocol, str(seconds), ports=ports, **more)


async def up(bench: ProcessHarness, context: TaskContext) -> ProcessController:
    task = await bench.running(context)
    await until_logged(task, "up")
    return task


def greeting(port: int) -> str:
    """Connect to `port` and return the name that the server sends."""
    with socket.create_connection(("127.0.0.1", port), 10) as client:
        return client.recv(99).decode()


def greeters(port: int, number: int = 40) -> set[str]:
    return {greeting(port) for _ in range(number)}


@pytest.mark.usefixtures("either_way")
def test_published_port_is_balanced_across_the_running_tasks_of_a_service(tmp_path: Path) -> None:
    port = free_port()

    async def script(bench: ProcessHarness) -> None:
        with assert_no_leaks(tmp_path):
            tasks = [await up(bench, a_greeter(name, port)) for name in "abc"]
            assert greeters(port) == {"a", "b", "c"}
            await tasks[0].stop()
            assert greeters(port) == {"b", "c"}
            await tasks[1].stop()
            await tasks[2].stop()
            with pytest.raises(ConnectionRefusedError):
                greeting(port)
            for task in tasks:
                await task.remove()

    drive(tmp_path, script)


@pytest.mark.usefixtures("either_way")
def test_open_connections_are_drained_before_the_stop_signal_is_sent(tmp_path: Path) -> None:
    port = free_port()

    async def script(bench: ProcessHarness) -> None:
        task = await up(bench, a_greeter("a", port, seconds=0.4))
        asked = asyncio.create_task(asyncio.to_thread(greeting, port))
        await until_logged(task, "asked")  # the client is connected and the response is still pending
        await asyncio.gather(task.stop(), asked)
        assert asked.result() == "a"

    drive(tmp_path, script)


@pytest.mark.usefixtures("either_way")
def test_task_receives_connections_only_after_it_is_healthy(tmp_path: Path) -> None:
    port, signs = free_port(), tmp_path / "signs"
    signs.mkdir()
    check = Healthcheck(test=("CMD", "test", "-e", "/signs/healthy"), interval_ns=Duration(SECOND // 20), retries=1000)
    mount = Mount(type=MountType.BIND, source=str(signs), target="/signs")

    async def script(bench: ProcessHarness) -> None:
        await up(bench, a_greeter("a", port))
        new = bench.controller(a_greeter("b", port, healthcheck=check, mounts=(mount,)))
        await new.prepare()
        starting = asyncio.create_task(new.start())
        await until_logged(new, "up")
        assert greeters(port) == {"a"}
        (signs / "healthy").touch()
        await starting
        assert greeters(port) == {"a", "b"}

    drive(tmp_path / "state", script)


def test_restarted_daemon_does_not_route_connections_to_a_draining_task(tmp_path: Path) -> None:
    port = free_port()

    async def script(bench: ProcessHarness) -> None:
        contexts = [a_greeter(name, port) for name in "abc"]
        for context in contexts:
            await up(bench, context)
        (bridge,) = host_resources(tmp_path)["links"]
        bench.executor._host.close_ports(contexts[0].id)
        await bench.executor.close()
        await asyncio.to_thread(subprocess.run, ("nft", "delete", "table", "ip", bridge), check=True)
        await bench.executor.start()
        assert greeters(port) == {"b", "c"}

    drive(tmp_path, script)


@pytest.mark.usefixtures("either_way")
def test_udp_client_sticks_to_one_task_and_fails_over_when_it_stops(tmp_path: Path) -> None:
    port = free_port()

    async def script(bench: ProcessHarness) -> None:
        tasks = {name: await up(bench, a_greeter(name, port, "udp")) for name in "ab"}
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.settimeout(5)
            client.connect(("127.0.0.1", port))

            def heard() -> str:
                client.send(b"?")
                return client.recv(99).decode()

            first = heard()
            assert {heard() for _ in range(20)} == {first}
            await tasks.pop(first).stop()
            ((other, last),) = tasks.items()
            assert heard() == other
            await last.stop()
            with pytest.raises((ConnectionRefusedError, TimeoutError)):
                heard()
            await up(bench, a_greeter("c", port, "udp"))
            assert heard() == "c"

    drive(tmp_path, script)


@pytest.mark.usefixtures("either_way")
def test_host_mode_task_cannot_share_a_published_port(tmp_path: Path) -> None:
    port = free_port()

    async def script(bench: ProcessHarness) -> None:
        await up(bench, a_greeter("a", port))
        alone = a_task("sleep", "60", ports=(Port(target=80, published=port, mode=PublishMode.HOST),))
        task = bench.controller(alone)
        await task.prepare()
        with pytest.raises(TaskFault, match=r"already in use on this host \(by the (task|service) shop_web.*, process \d+\)"):
            await task.start()
        assert greeters(port) == {"a"}
        assert await output_of(task) == ""

    drive(tmp_path, script)


def test_task_without_open_connections_stops_without_waiting_for_the_drain_time(tmp_path: Path) -> None:
    port = free_port()

    async def script(bench: ProcessHarness) -> None:
        task = await up(bench, a_greeter("a", port))
        await until(lambda: greeting(port) == "a", "it answers")
        began = time.monotonic()
        await task.stop()
        assert time.monotonic() - began < GRACE_PERIOD / SECOND, "it waited for clients that it didn't have"

    drive(tmp_path, script)


@pytest.mark.usefixtures("either_way")
@pytest.mark.parametrize("start_first", [True, False])
def test_no_connection_is_refused_during_a_rolling_update(tmp_path: Path, start_first: bool) -> None:
    """The server exits immediately on SIGTERM, so only connection draining protects its clients."""
    port, over = free_port(), threading.Event()
    heard: list[str] = []

    def ask() -> None:
        while not over.is_set():
            heard.append(greeting(port))

    async def script(bench: ProcessHarness) -> None:
        tasks = [await up(bench, a_greeter(f"old{number}", port, seconds=0.005)) for number in range(3)]
        asking = asyncio.create_task(asyncio.to_thread(ask))
        try:
            for number, old in enumerate(tasks):
                new = a_greeter(f"new{number}", port, seconds=0.005)
                if start_first:
                    await bench.running(new)
                await old.stop()
                if not start_first:
                    await bench.running(new)
            before = len(heard)
            await until(lambda: len(heard) > before + 50 or asking.done(), "they are all asked")
        finally:
            over.set()
        await asking

    drive(tmp_path, script)
    assert "" not in heard
    assert set(heard[-40:]) == {"new0", "new1", "new2"}

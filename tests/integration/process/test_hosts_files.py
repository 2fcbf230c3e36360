"""Tests of service discovery through /etc/hosts, and of the internal, `none` and `host` networks of process tasks."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Any

import pytest

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.process.controller import ProcessController
from stackd.net.ports import backend
from stackd.spec.stack import ContainerSpec, NetworkAttachment, NetworkSpec, Port, TaskSpec
from tests.support.hosts.node import free_port
from tests.support.hosts.process_host import ProcessHarness, assert_no_leaks, drive, output_of, sh, until_logged

pytestmark = pytest.mark.needs("root", "net")

STAY = "echo up; sleep 100 & wait"
LOOK = "cat /etc/hosts; echo; ip -o address show; ip route; echo seen"


def on(script: str, *networks: str, alias: str = "web", internal: bool = False, **more: Any) -> TaskContext:
    context = sh(script, **more)
    spec = TaskSpec(
        container=ContainerSpec(image="x", command=context.spec.container.command),
        networks=tuple(NetworkAttachment(network=name, aliases=(alias,)) for name in networks),
        ports=context.spec.ports,
    )
    known = {name: NetworkSpec(name=name, internal=internal) for name in networks}
    return TaskContext(context.assignment, spec, {}, known)


@pytest.fixture
def no_rules(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate a host without nftables, where tasks resolve each other through /etc/hosts."""
    monkeypatch.setattr(backend, "open_nft", lambda: None)


def hosts_of(bench: ProcessHarness, context: TaskContext) -> str:
    return (bench.state_dir / "tasks" / context.id / "hosts").read_text()


@pytest.mark.usefixtures("no_rules")
def test_hosts_file_lists_the_running_tasks_on_the_same_networks(tmp_path: Path) -> None:
    web, db, stranger = on(STAY, "front"), on(STAY, "front", "back", alias="db"), on(STAY, "other", alias="stranger")

    async def script(bench: ProcessHarness) -> None:
        await bench.running(web)
        task = await bench.running(db)
        await bench.running(stranger)
        (line,) = [line for line in hosts_of(bench, web).splitlines() if " tasks.db " in line]
        assert line.split()[1:] == ["db", "shop_web", "tasks.db", "tasks.shop_web", db.assignment.name]
        assert "stranger" not in hosts_of(bench, web)
        assert hosts_of(bench, stranger).count("tasks.") == 2  # only its own entries
        await task.stop()
        assert " tasks.db " not in hosts_of(bench, web)

    with assert_no_leaks(tmp_path):
        drive(tmp_path, script)


@pytest.mark.usefixtures("no_rules")
def test_hosts_file_of_a_running_task_is_updated_when_another_task_starts(tmp_path: Path) -> None:
    wait = "until grep -q tasks.db /etc/hosts; do sleep 0.05; done; getent hosts db >/dev/null && echo found; sleep 100 & wait"

    async def script(bench: ProcessHarness) -> None:
        early = await bench.running(on(wait, "front"))
        await bench.running(on(STAY, "front", alias="db"))
        await until_logged(early, "found")

    drive(tmp_path, script)


@pytest.mark.usefixtures("no_rules")
def test_task_is_not_added_to_hosts_files_until_it_starts(tmp_path: Path) -> None:
    web, db = on(STAY, "front"), on(STAY, "front", alias="db")

    async def script(bench: ProcessHarness) -> None:
        await bench.running(web)
        task = bench.controller(db)
        await task.prepare()
        assert "tasks.db" not in hosts_of(bench, web)
        await task.start()
        assert "tasks.db" in hosts_of(bench, web)

    drive(tmp_path, script)


@pytest.mark.usefixtures("no_rules")
def test_restarted_daemon_keeps_hosts_files_up_to_date(tmp_path: Path) -> None:
    web, db = on(STAY, "front"), on(STAY, "front", alias="db")

    async def script(bench: ProcessHarness) -> None:
        await bench.running(web)
        await bench.running(db)
        await bench.restart_daemon()
        found = bench.controller(db)
        await found.adopt()
        await found.stop()
        assert "tasks.db" not in hosts_of(bench, web)
        assert "tasks.web" in hosts_of(bench, web)

    drive(tmp_path, script)


async def seen_by(bench: ProcessHarness, context: TaskContext) -> str:
    task: ProcessController = await bench.running(context)
    await task.wait()
    return await output_of(task)


def test_task_on_an_internal_network_has_no_default_route_unless_it_publishes_ports(tmp_path: Path) -> None:
    ports = (Port(target=9, published=free_port()),)

    async def script(bench: ProcessHarness) -> None:
        assert "default via" not in await seen_by(bench, on(LOOK, "back", internal=True))
        assert "default via" in await seen_by(bench, on(LOOK, "back", internal=True, ports=ports))
        assert "default via" in await seen_by(bench, on(LOOK, "front"))

    drive(tmp_path, script)


def test_task_on_the_none_network_has_only_a_loopback_interface(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        seen = await seen_by(bench, on(LOOK, "none"))
        assert "127.0.0.1/8" in seen
        assert "eth0" not in seen

    drive(tmp_path, script)


def test_task_on_the_host_network_shares_the_network_namespace_and_hostname_of_the_host(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        said = await seen_by(bench, on("readlink /proc/self/ns/net; echo; hostname", "host"))
        assert said.split() == [await asyncio.to_thread(os.readlink, "/proc/self/ns/net"), os.uname().nodename]

    drive(tmp_path, script)

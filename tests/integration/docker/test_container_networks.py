"""Containers on overlay networks: interfaces and DNS are ready when the program starts, and survive daemon restarts."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING
from unittest.mock import patch

import msgspec
import pytest

from stackd.agent.executor.base import Controller, TaskContext
from stackd.agent.executor.docker import DockerExecutor
from stackd.agent.executor.network.listeners import open_ports
from stackd.agent.executor.network.overlay import check_networks
from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE
from stackd.base.errors import TaskFault
from stackd.base.ids import NetworkId, NodeId, ServiceId
from stackd.base.time import Instant
from stackd.net.desired_state import DesiredNetwork, NetworkMember, NetworkService, NodeNetworks
from stackd.net.overlay import load_balancer
from stackd.spec.stack import NetworkAttachment, NetworkSpec
from tests.chaos import network_churn
from tests.integration.docker.container_networks_support import with_overlay
from tests.support.builders.docker import a_context, shell
from tests.support.images.rootfs import busybox_archive

if TYPE_CHECKING:
    from tests.integration.docker.conftest import DockerHarness

pytestmark = pytest.mark.needs("root", "docker", "net")

Run = Callable[..., None]

SERVE = "mkdir /www; echo {name} > /www/index.html; exec httpd -f -p 80 -h /www"
NETWORK_PROBE = "wget -qO- http://web/; nslookup web; nslookup tasks.web; ip -o address; hostname -i"


def a_server(name: str, address: str) -> TaskContext:
    return with_overlay(a_context(shell(SERVE.format(name=name)), stop_signal="SIGKILL"), {"front": address})


def intent(*servers: TaskContext) -> NodeNetworks:
    members = tuple(
        NetworkMember(task_id=one.id, node_id=NodeId("node"), slot=1, v4=one.assignment.attachments[0].v4.partition("/")[0])
        for one in servers
    )
    web = NetworkService(id=ServiceId("web"), name="shop_web", stack="shop", aliases=("web",), v4="10.9.0.100", members=members)
    return NodeNetworks(
        generation=1, complete=True, networks=(DesiredNetwork(id=NetworkId("front"), name="front", services=(web,)),)
    )


async def running(executor: DockerExecutor, context: TaskContext) -> Controller:
    task = executor.controller(context)
    await task.prepare()
    await task.start()
    return task


async def serving(executor: DockerExecutor, context: TaskContext) -> Controller:
    """Start an `a_server` task, and wait until it listens."""
    task = await running(executor, context)
    while 80 not in open_ports(await task.pid()):
        await asyncio.sleep(0.01)
    return task


async def read_output(task: Controller) -> str:
    """Wait for the task to exit, and return its whole log."""
    await task.wait()
    return "\n".join(
        [line.line.decode() async for block in task.logs(follow=False, tail=-1, since=Instant(0)) for line in block]
    )


async def exec_output(bench: DockerHarness, container: str, command: str) -> str:
    """Run a shell command in a running container, and return its output."""
    return await asyncio.to_thread(bench.dockerd.docker, "exec", container, "sh", "-c", command)


def test_container_can_resolve_and_reach_other_tasks_as_soon_as_its_program_starts(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.executor() as executor:
            assert CLUSTER_NETWORKS_FEATURE in (await executor.describe()).features
            server = a_server("one", "10.9.0.2")
            executor.networks.apply(intent(server))
            await serving(executor, server)
            output = await read_output(
                await running(executor, with_overlay(a_context(shell(NETWORK_PROBE)), {"front": "10.9.0.3"}))
            )
            assert output.startswith("one\n")
            assert "Address: 10.9.0.100" in output
            assert "Address: 10.9.0.2" in output
            assert "inet 10.9.0.3/24" in output
            assert "inet6 fd00:9::3/64" in output
            assert output.split()[-1] == "10.9.0.3"

            lonely = with_overlay(a_context(shell("ip -o link; cat /proc/net/route")), {"back": "10.8.0.2"}, internal=True)
            output = await read_output(await running(executor, lonely))
            assert "eth1" in output
            assert "eth0" not in output

            with pytest.raises(TaskFault, match='exec: "nothing": executable file not found') as fault:
                await running(executor, with_overlay(a_context(("nothing",)), {"front": "10.9.0.4"}))
            assert fault.value.code == "agent.docker.start"

            bench.dockerd.import_image("broken:1", busybox_archive(), 'ENTRYPOINT ["/missing"]')
            with pytest.raises(TaskFault, match='exec: "/missing"'):
                await running(executor, with_overlay(a_context(("--option",), image="broken:1"), {"front": "10.9.0.5"}))

    run(scenario)


def test_load_balancer_rules_of_a_new_container_are_loaded_once(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.executor() as executor:
            server = a_server("one", "10.9.0.2")
            executor.networks.apply(intent(server))
            with patch.object(load_balancer, "render_table", wraps=load_balancer.render_table) as render:
                await serving(executor, server)
                await executor.networks.observe()
            assert render.call_count == 1

    run(scenario)


def test_container_dns_survives_a_daemon_restart_and_a_deleted_interface_is_repaired(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        server = a_server("one", "10.9.0.2")
        async with bench.executor() as executor:
            executor.networks.apply(intent(server))
            task = await serving(executor, server)
            container, pid = bench.containers()[0], await task.pid()
        assert await exec_output(bench, container, "wget -qO- http://web/") == "one\n"
        async with bench.executor() as executor:
            found = executor.controller(server)
            assert (await found.adopt()).running  # type: ignore[union-attr]
            assert await exec_output(bench, container, "wget -qO- http://tasks.web/") == "one\n"
            await asyncio.to_thread(
                subprocess.run, ["nsenter", "-t", str(pid), "-n", "ip", "link", "delete", "eth1"], check=True
            )
            assert check_networks(bench.state_dir)[1] or executor.networks.repair_count
            while check_networks(bench.state_dir) != (1, []) or not executor.networks.repair_count:
                await asyncio.sleep(0.1)
            await found.stop()
            await found.remove()
            assert await executor.known_tasks() == ()

    run(scenario)


def test_container_on_docker_networks_keeps_running_and_is_added_to_the_overlay(bench: DockerHarness, run: Run) -> None:
    """This covers containers that an older stackd version started."""

    async def scenario() -> None:
        old, new = a_server("old", "10.9.0.2"), a_server("new", "10.9.0.3")
        async with bench.executor() as executor:
            executor._host.ports.engine_network = None
            before = await serving(executor, old)
            container, pid = bench.containers()[0], await before.pid()
            assert "-front " in bench.dockerd.docker("network", "ls")
        async with bench.executor() as executor:
            executor.networks.apply(intent(old, new))
            found = executor.controller(old)
            await found.adopt()
            assert await found.pid() == pid
            await serving(executor, new)
            answers: set[str] = set()
            while answers != {"old\n", "new\n"}:
                answers.add(await exec_output(bench, container, "wget -qO- http://web/"))
            output = await read_output(
                await running(executor, with_overlay(a_context(shell(NETWORK_PROBE)), {"front": "10.9.0.4"}))
            )
            assert "Address: 10.9.0.2" in output
            await found.stop()
            await found.remove()
            assert "-front " not in bench.dockerd.docker("network", "ls")  # other tests leave `shop_front` on this engine

    run(scenario)


def test_killing_stackd_or_dockerd_at_random_moments_leaves_no_network_state_behind(tmp_path: Path) -> None:
    """`make churn EXECUTOR=docker` runs a longer version of this test."""
    command = ("unshare", "--net", sys.executable, network_churn.__file__, "docker", tmp_path / "state", "5")
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_container_on_an_overlay_and_a_bridge_resolves_the_names_on_both(bench: DockerHarness, run: Run) -> None:
    def with_bridge(context: TaskContext, *aliases: str) -> TaskContext:
        attachments = (*context.spec.networks, NetworkAttachment(network="local", aliases=aliases))
        networks = {**context.networks, "local": NetworkSpec(name="local", driver="bridge")}
        return replace(context, spec=msgspec.structs.replace(context.spec, networks=attachments), networks=networks)

    async def scenario() -> None:
        async with bench.executor() as executor:
            server = a_server("overlay", "10.9.0.2")
            executor.networks.apply(intent(server))
            await serving(executor, server)
            db = a_context(shell(SERVE.format(name="bridge")), stop_signal="SIGKILL")
            db = replace(db, assignment=msgspec.structs.replace(db.assignment, service="shop_db"))
            await serving(executor, with_bridge(db, "db"))
            client = with_overlay(a_context(shell("wget -qO- http://web/ http://db/")), {"front": "10.9.0.3"})
            assert (await read_output(await running(executor, with_bridge(client)))).split() == ["overlay", "bridge"]

    run(scenario)

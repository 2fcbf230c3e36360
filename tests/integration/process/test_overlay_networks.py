"""Tests of process tasks on overlay networks: interfaces, virtual IPs and daemon restarts."""

from __future__ import annotations

import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.task_dir import TaskDirectory
from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE
from stackd.base.errors import TaskFault
from stackd.base.ids import NetworkId, NodeId, ServiceId
from stackd.net.desired_state import DesiredNetwork, NetworkMember, NetworkService, NodeNetworks
from tests.chaos import network_churn
from tests.support.hosts.process_host import ProcessHarness, a_task, assert_no_leaks, drive, joined, output_of, until_logged

pytestmark = pytest.mark.needs("root", "net")

FRONT = NetworkId("front")
VIRTUAL = "10.9.0.100"

SERVER = """
import socket
server = socket.create_server(("", 80))
print("listens", flush=True)
while True:
    client, _ = server.accept()
    client.sendall(b"%s")
    client.close()
"""

CLIENT = f"""
import socket, time
while True:
    try:
        print("answer:", socket.create_connection(("{VIRTUAL}", 80), timeout=10).recv(9).decode(), flush=True)
        break
    except OSError as error:
        print(type(error).__name__, flush=True)
        time.sleep(0.05)
time.sleep(100)
"""


def on_front(context: TaskContext, address: str) -> TaskContext:
    return joined(context, {FRONT: address})


def intent(**members: TaskContext) -> NodeNetworks:
    tasks = tuple(
        NetworkMember(task_id=one.id, node_id=NodeId("node"), slot=1, v4=one.assignment.attachments[0].v4.partition("/")[0])
        for one in members.values()
    )
    web = NetworkService(id=ServiceId("web"), name="shop_web", stack="shop", aliases=("web",), v4=VIRTUAL, members=tasks)
    return NodeNetworks(generation=1, complete=True, networks=(DesiredNetwork(id=FRONT, name="front", services=(web,)),))


def test_overlay_interface_exists_before_the_task_command_starts(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        assert CLUSTER_NETWORKS_FEATURE in (await bench.executor.describe()).features
        _, said = await bench.ended(on_front(a_task("ip", "-brief", "-4", "address"), "10.9.0.7"))
        assert [line.split()[0].partition("@")[0] for line in said.splitlines()] == ["lo", "eth0", "eth1"]
        assert "10.9.0.7/24" in said

    with assert_no_leaks(tmp_path):
        drive(tmp_path, script)


def test_service_virtual_ip_accepts_connections_only_while_a_task_runs(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        web = on_front(a_task("python3", "-c", SERVER % "one"), "10.9.0.2")
        bench.executor.networks.apply(intent(web=web))
        client = await bench.running(on_front(a_task("python3", "-c", CLIENT), "10.9.0.3"))
        await until_logged(client, "ConnectionRefusedError")
        server = await bench.running(web)
        await until_logged(client, "answer: one")
        await server.stop()
        late = await bench.running(on_front(a_task("python3", "-c", CLIENT), "10.9.0.4"))
        await until_logged(late, "ConnectionRefusedError")

    with assert_no_leaks(tmp_path):
        drive(tmp_path, script)


def test_overlay_subnet_that_overlaps_the_node_bridge_is_rejected(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        first = a_task("sleep", "100")
        await bench.running(first)
        record = TaskDirectory(bench.state_dir / "tasks" / first.id).record()
        assert record is not None
        with pytest.raises(TaskFault) as refusal:
            await bench.running(joined(a_task("sleep", "100"), {"front": record.address}))
        assert refusal.value.code == "net.subnet.overlap"

    with assert_no_leaks(tmp_path):
        drive(tmp_path, script)


def test_restarted_daemon_restores_the_overlay_networks_of_its_tasks(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        web = on_front(a_task("python3", "-c", SERVER % "one"), "10.9.0.2")
        bench.executor.networks.apply(intent(web=web))
        await until_logged(await bench.running(web), "listens")
        await bench.restart_daemon()
        client = await bench.running(on_front(a_task("python3", "-c", CLIENT), "10.9.0.3"))
        await until_logged(client, "answer: one")
        assert "Refused" not in await output_of(client)

    with assert_no_leaks(tmp_path):
        drive(tmp_path, script)


def test_virtual_ip_reaches_a_task_that_has_no_overlay_address(tmp_path: Path) -> None:
    """Tasks started by an older release have no overlay address."""

    async def script(bench: ProcessHarness) -> None:
        web = on_front(a_task("python3", "-c", SERVER % "old"), "10.9.0.2")
        bench.executor.networks.apply(intent(web=web))
        earlier = replace(
            web,
            assignment=msgspec.structs.replace(web.assignment, attachments=()),
        )
        await until_logged(await bench.running(earlier), "listens")
        client = await bench.running(on_front(a_task("python3", "-c", CLIENT), "10.9.0.3"))
        await until_logged(client, "answer: old")

    with assert_no_leaks(tmp_path):
        drive(tmp_path, script)


def test_killing_the_daemon_at_random_times_leaks_no_network_resources(tmp_path: Path) -> None:
    """A short version of `make churn`."""
    command = ("unshare", "--net", sys.executable, network_churn.__file__, "process", tmp_path / "state", "15")
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=115)
    assert done.returncode == 0, done.stdout + done.stderr

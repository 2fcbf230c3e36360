"""Tests of the published ports of process tasks and the node's bridge network, with real connections."""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from stackd.base.errors import TaskFault
from stackd.net.bridge import ipam
from stackd.net.bridge.host_network import BridgeNetwork
from stackd.net.ports import backend
from stackd.spec.stack import Port, PublishMode
from tests.integration.process.process_ports_support import a_server, answers
from tests.support.hosts.node import free_port
from tests.support.hosts.process_host import (
    ProcessHarness,
    a_task,
    assert_no_leaks,
    drive,
    host_resources,
    sh,
    until,
    until_logged,
)

pytestmark = pytest.mark.needs("root", "net")


@pytest.fixture
def relayed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate a host without nftables, so that published ports use the userspace relay."""
    monkeypatch.setattr(backend, "open_nft", lambda: None)


@pytest.fixture(params=["rules", "relay"])
def either_way(request: pytest.FixtureRequest) -> None:
    """Run the test twice: with nftables and with the userspace relay."""
    if request.param == "relay":
        request.getfixturevalue("relayed")


def address_of_this_host() -> str:
    """Return the host's outbound IP address, or 127.0.0.1 if it has no route. No packet is sent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(("192.0.2.1", 9))
        except OSError:
            return "127.0.0.1"
        return str(probe.getsockname()[0])


@pytest.mark.usefixtures("either_way")
def test_published_port_forwards_to_the_target_port_of_the_task(tmp_path: Path) -> None:
    port = free_port()

    async def script(bench: ProcessHarness) -> None:
        with assert_no_leaks(tmp_path):
            task = await bench.running(a_server(port))
            await until(lambda: answers(port), "the task answers on localhost")
            assert answers(port, address_of_this_host())
            await task.stop()
            assert not answers(port)
            await task.remove()

    drive(tmp_path, script)


@pytest.mark.usefixtures("relayed")
def test_userspace_proxy_for_a_published_port_accepts_connections_on_ipv6_loopback(tmp_path: Path) -> None:
    port = free_port()

    async def script(bench: ProcessHarness) -> None:
        await bench.running(a_server(port))
        await until(lambda: answers(port, "::1"), "the task answers on ::1")
        assert "ports-relay" in (await bench.executor.describe()).features

    drive(tmp_path, script)


def test_port_can_be_published_on_an_ipv6_address_when_nftables_is_available(tmp_path: Path) -> None:
    port = free_port()

    async def script(bench: ProcessHarness) -> None:
        await bench.running(a_server(port, host_ip="::1"))
        await until(lambda: answers(port, "::1"), "the task answers on ::1")
        assert not answers(port)

    drive(tmp_path, script)


@pytest.mark.parametrize("nftables", [False, True])
def test_port_on_a_userspace_proxy_survives_a_daemon_restart_even_if_nftables_becomes_available(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, nftables: bool
) -> None:
    port = free_port()

    async def script(bench: ProcessHarness) -> None:
        with monkeypatch.context() as bare:
            bare.setattr(backend, "open_nft", lambda: None)
            await bench.executor.start()
            context = a_server(port)
            await bench.running(context)
            await until(lambda: answers(port), "the task answers")
            await bench.executor.close()
            if not nftables:
                await bench.executor.start()
        if nftables:
            await bench.executor.start()
        assert answers(port)
        found = await bench.executor.controller(context).adopt()
        assert found is not None
        assert found.running
        await bench.running(a_server(free_port()))
        assert answers(port)

    drive(tmp_path, script)


@pytest.mark.usefixtures("either_way")
def test_two_tasks_can_use_the_same_target_port(tmp_path: Path) -> None:
    first, second = free_port(), free_port()

    async def script(bench: ProcessHarness) -> None:
        await bench.running(a_server(first))
        await bench.running(a_server(second))
        await until(lambda: answers(first) and answers(second), "both answer")

    drive(tmp_path, script)


@pytest.mark.usefixtures("either_way")
def test_port_with_host_ip_is_published_only_on_that_address(tmp_path: Path) -> None:
    port = free_port()

    async def script(bench: ProcessHarness) -> None:
        await bench.running(a_server(port, host_ip="127.0.0.1"))
        await until(lambda: answers(port), "the task answers on localhost")
        if address_of_this_host() != "127.0.0.1":
            assert not answers(port, address_of_this_host())

    drive(tmp_path, script)


@pytest.mark.usefixtures("either_way")
def test_task_reaches_the_published_port_of_another_task_through_the_host_address(tmp_path: Path) -> None:
    port = free_port()

    async def script(bench: ProcessHarness) -> None:
        await bench.running(a_server(port))
        await until(lambda: answers(port), "the task answers on localhost")
        fetch = f"import urllib.request as r; print(r.urlopen('http://{address_of_this_host()}:{port}/', timeout=10).status)"
        _, output = await bench.ended(a_task("python3", "-c", fetch))
        assert output == "200"

    drive(tmp_path, script)


@pytest.mark.usefixtures("either_way")
def test_task_cannot_connect_to_the_loopback_address_of_the_host(tmp_path: Path) -> None:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen()
        port = listener.getsockname()[1]

        async def script(bench: ProcessHarness) -> None:
            _, output = await bench.ended(
                sh(f"python3 -c 'import socket; socket.create_connection((\"127.0.0.1\", {port}), 2)'")
            )
            assert "ConnectionRefusedError" in output

        drive(tmp_path, script)


@pytest.mark.usefixtures("either_way")
def test_published_udp_port_forwards_datagrams_to_the_task(tmp_path: Path) -> None:
    port = free_port()
    echo = "import socket; s = socket.socket(type=socket.SOCK_DGRAM); s.bind(('', 53)); print('up', flush=True)\n"
    echo += "while True:\n    data, who = s.recvfrom(99)\n    s.sendto(data, who)\n"

    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(a_task("python3", "-c", echo, ports=(Port(target=53, published=port, protocol="udp"),)))
        await until_logged(task, "up")
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.settimeout(10)
            client.sendto(b"hello", ("127.0.0.1", port))
            assert client.recv(99) == b"hello"

    drive(tmp_path, script)


@pytest.mark.usefixtures("either_way")
def test_port_in_use_error_names_the_process_that_holds_the_port(tmp_path: Path) -> None:
    with socket.socket() as listener:
        listener.bind(("0.0.0.0", 0))
        listener.listen()
        port = listener.getsockname()[1]

        async def script(bench: ProcessHarness) -> None:
            task = bench.controller(a_server(port))
            await task.prepare()
            with pytest.raises(TaskFault) as fault:
                await task.start()
            assert fault.value.code == "agent.process.port_in_use"
            assert fault.value.message.startswith(f"port {port}/tcp is already in use on this host (by ")
            assert f"process {os.getpid()})" in fault.value.message

        drive(tmp_path, script)


@pytest.mark.usefixtures("either_way")
def test_start_fails_if_host_ip_is_not_a_local_address(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = bench.controller(a_server(free_port(), host_ip="203.0.113.7"))
        await task.prepare()
        with pytest.raises(TaskFault, match=r"can't be used on 203\.0\.113\.7: cannot assign requested address"):
            await task.start()

    drive(tmp_path, script)


@pytest.mark.usefixtures("either_way")
def test_published_port_is_released_as_soon_as_its_task_stops(tmp_path: Path) -> None:
    """A stop-first update prepares the new task while the old task still holds the port, which host mode doesn't share."""
    port = free_port()

    async def script(bench: ProcessHarness) -> None:
        old = await bench.running(a_server(port, mode=PublishMode.HOST))
        new = bench.controller(a_server(port, mode=PublishMode.HOST))
        await new.prepare()
        with pytest.raises(TaskFault, match=r"already in use on this host \(by the task shop_web\.1, process \d+\)"):
            await new.start()
        await old.stop()
        await new.start()
        await until(lambda: answers(port), "the successor answers")

    drive(tmp_path, script)


def test_executor_repairs_external_changes_to_the_bridge_and_its_nftables_rules(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # While the bridge has no route, another test's daemon could take a subnet from the start of the pools.
    choose_subnet = ipam.choose_subnet
    monkeypatch.setattr(ipam, "choose_subnet", lambda taken, pools: choose_subnet(taken, pools[1:]))
    port = free_port()

    async def script(bench: ProcessHarness) -> None:
        await bench.running(a_server(port))
        await until(lambda: answers(port), "the task answers")
        (bridge,) = host_resources(tmp_path)["links"]
        for harm in (
            ("nft", "delete", "table", "ip", bridge),
            ("ip", "address", "flush", "dev", bridge),
            ("ip", "link", "set", bridge, "down"),
            ("ip", "link", "delete", bridge),
        ):
            before = bench.executor.networks.repair_count
            await asyncio.to_thread(subprocess.run, harm, check=True)
            await until(lambda: bench.executor.networks.repair_count > before, f"{' '.join(harm)} is noticed")  # noqa: B023
            await until(lambda: answers(port), f"{' '.join(harm)} is mended")

    with assert_no_leaks(tmp_path):
        drive(tmp_path, script)


def with_another_machine(*arguments: str) -> None:
    """Run other_machine.py in a new network namespace, so that its firewall changes don't affect other tests."""
    inner = Path(__file__).with_name("other_machine.py")
    command = ["unshare", "--net", sys.executable, str(inner), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=110)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("host", [(), ("bare",)])
def test_published_port_is_reachable_when_the_forward_policy_is_drop(tmp_path: Path, host: tuple[str, ...]) -> None:
    """Docker sets the FORWARD policy to DROP."""
    with_another_machine("in", str(tmp_path), *host)


@pytest.mark.parametrize("host", [(), ("bare",)])
def test_outbound_traffic_of_a_task_is_masqueraded_as_the_host_address(tmp_path: Path, host: tuple[str, ...]) -> None:
    with_another_machine("out", str(tmp_path), *host)


def test_daemon_leaves_alone_the_bridge_of_another_daemon_that_reused_its_bridge_name(tmp_path: Path) -> None:
    """With two daemons on one host, the first must not take over or delete the second's bridge after losing its own."""
    owners = [tmp_path / "one", tmp_path / "two"]
    for owner in owners:
        owner.mkdir()
    one, two = map(BridgeNetwork, owners)
    try:
        one.allocate("sdone")
        (bridge,) = host_resources(owners[0])["links"]
        subprocess.run(("ip", "link", "delete", bridge), check=True)
        two.allocate("sdtwo")  # reuses the name of the deleted bridge
        theirs = host_resources(owners[1])
        assert one.repair()
        assert host_resources(owners[1]) == theirs
        one.release("sdone")
        assert host_resources(owners[1]) == theirs
    finally:
        for network, endpoint in ((one, "sdone"), (two, "sdtwo")):
            network.release(endpoint)
            network.close()


def test_daemons_that_create_their_bridges_at_the_same_moment_get_different_subnets(tmp_path, monkeypatch):
    first = BridgeNetwork(tmp_path)
    (tmp_path / "second").mkdir()
    second = BridgeNetwork(tmp_path / "second")
    choose_subnet = ipam.choose_subnet

    def choose_while_the_other_overtakes(*arguments):
        monkeypatch.undo()
        subnet = choose_subnet(*arguments)
        second.allocate("overtaking")
        return subnet

    monkeypatch.setattr(ipam, "choose_subnet", choose_while_the_other_overtakes)
    try:
        first.allocate("overtaken")
        assert first.gateway != second.gateway
    finally:
        for network, endpoint in ((first, "overtaken"), (second, "overtaking")):
            network.release(endpoint)
            network.close()

"""Tests of network isolation between process tasks, on overlay networks and on the node's bridge."""

from __future__ import annotations

import asyncio
import errno
import json
import select
import socket
import subprocess
import time
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from stackd.agent.executor.base import TaskContext
from stackd.net.kernel.namespaces import inside
from stackd.spec.stack import NetworkSpec
from tests.support.hosts.process_host import (
    SECONDS,
    ProcessHarness,
    a_task,
    assert_no_leaks,
    drive,
    host_resources,
    joined,
    until,
    until_logged,
)

pytestmark = pytest.mark.needs("root", "net")

TASKS = {
    "one": {"front": "10.9.0.2"},
    "two": {"front": "10.9.0.3", "back": "10.9.1.3"},
    "three": {"back": "10.9.1.4"},
    "alone": {},
    "old": {"front": ""},
}
"""Overlay addresses of each task, by network. The task `old` has no address, like a task started by an older release."""

SERVER = """
import socket
server = socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=True)
print("listens", flush=True)
while True:
    server.accept()
"""


def a_server(addresses: dict[str, str]) -> TaskContext:
    """Return a server task on internal networks, so that packets for other networks don't leave the host."""
    made = joined(a_task("python3", "-c", SERVER), {name: address or "10.9.0.9" for name, address in addresses.items()})
    made = replace(made, networks={name: NetworkSpec(name=name, internal=True) for name in addresses})
    if all(addresses.values()):
        return made
    return replace(made, assignment=msgspec.structs.replace(made.assignment, attachments=()))


def usable(interface: str, namespace: str = "/proc/self/ns/net") -> list[str]:
    """Return the non-tentative addresses of an interface. IPv6 addresses stay tentative for a second or two."""
    command = ("nsenter", f"--net={namespace}", "ip", "-json", "address", "show", interface)
    said = subprocess.run(command, capture_output=True, text=True, check=True)
    return [one["local"] for one in json.loads(said.stdout)[0]["addr_info"] if "tentative" not in one]


def reached(addresses: Iterable[str], interface: str, expected: set[str]) -> set[str]:
    """Return the addresses that accept a TCP connection. Wait half a second, or longer while `expected` addresses are
    missing.
    """
    waiting: dict[socket.socket, str] = {}
    found = set()
    for address in addresses:
        client = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
        client.setblocking(False)
        scope = (0, socket.if_nametoindex(interface)) if ":" in address else ()
        if client.connect_ex((address, 80, *scope)) == errno.EINPROGRESS:
            waiting[client] = address
    began, is_over = time.monotonic(), False
    while waiting and not is_over:
        is_over = time.monotonic() - began > (0.5 if expected <= found else SECONDS)  # poll once more after the deadline
        for client in select.select([], waiting, [], 0 if is_over else 0.05)[1]:
            address = waiting.pop(client)
            if client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == 0:
                found.add(address)
            client.close()
    for client in waiting:
        client.close()
    return found


def test_tasks_can_connect_to_each_other_only_on_shared_networks(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        servers = {name: await bench.running(a_server(addresses)) for name, addresses in TASKS.items()}
        for server in servers.values():
            await until_logged(server, "listens")
        namespaces = {name: f"/proc/{await server.pid()}/ns/net" for name, server in servers.items()}
        (bridge,) = host_resources(tmp_path)["links"]
        for place in (("eth0", namespace) for namespace in namespaces.values()):
            await until(lambda: len(usable(*place)) == 2, "it has an address of each version")  # noqa: B023
        await until(lambda: len(usable(bridge)) == 2, "so has the host")
        own = {name: usable("eth0", namespace) for name, namespace in namespaces.items()}

        everywhere = {address for addresses in own.values() for address in addresses}
        assert await asyncio.to_thread(reached, everywhere, bridge, everywhere) == everywhere  # from the host

        on_networks = {address for addresses in TASKS.values() for address in addresses.values() if address}
        for client, networks in TASKS.items():
            expected = {
                address for other in TASKS.values() for name, address in other.items() if networks.get(name) and address
            }
            expected |= set(own[client])
            if client == "old":
                expected |= {own[name][0] for name in ("one", "two")}
            elif "front" in networks:
                expected.add(own["old"][0])
            asked = everywhere | on_networks if networks else everywhere
            there = await asyncio.to_thread(inside, namespaces[client], lambda: reached(asked, "eth0", expected))  # noqa: B023
            assert there == expected, client

        open_up = ("nsenter", f"--net={namespaces['one']}", "nft", "flush", "chain", "inet", "stackd", "gate")
        before = bench.executor.networks.repair_count
        await asyncio.to_thread(subprocess.run, open_up, check=True)
        await until(lambda: bench.executor.networks.repair_count > before, "the flushed isolation filter is restored")
        assert await asyncio.to_thread(inside, namespaces["two"], lambda: reached(own["one"], "eth0", set())) == set()

    with assert_no_leaks(tmp_path):
        drive(tmp_path, script)

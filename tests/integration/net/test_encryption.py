"""Encrypted overlay networks: no plaintext crosses the wire, and connections survive a WireGuard key rotation."""

from __future__ import annotations

import contextlib
import json
import secrets
import select
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from stackd.engine.state.networks.network_keys import KEY, NEXT, READY, ROUND
from stackd.engine.state.values.tunnel_stage import TunnelStage
from stackd.net.kernel import namespaces
from stackd.net.overlay.path_mtu import PathMtuCache
from tests.support.hosts import overlay_host
from tests.support.hosts.namespaces import NET, Host, network_of_hosts

pytestmark = pytest.mark.needs("root", "net", "wireguard")

OFF, CHECKING, SWITCHING, ON = TunnelStage

WORD = "a secret word"

SERVER = f"""
import socket, time
server = socket.create_server(("", 80))
print("listens", flush=True)
client, _ = server.accept()
try:
    while True:
        client.sendall(b"{WORD} " * 100)
        time.sleep(0.01)
except OSError:
    pass  # it has heard enough
"""

CLIENT = """
import select, socket, sys, time
longest, total, left = 0, 0, 100_000
with socket.create_connection(("10.9.0.2", 80), timeout=10) as client:
    print("connected", flush=True)
    while left > 0:
        before, is_asked = time.monotonic(), select.select([sys.stdin], [], [], 0)[0]
        heard = len(client.recv(99999))
        longest = max(longest, time.monotonic() - before)
        total, left = total + heard, left - heard * bool(is_asked)
print(total, longest)
"""

WIRE = f"""
import select, socket, sys
wire, ports, read = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)), set(), False
wire.bind(("eth0", 0))
print("listens", flush=True)
while wire in select.select([wire, sys.stdin], [], [])[0]:
    packet = wire.recv(2000)
    read = read or b"{WORD}" in packet
    if packet[12:14] == bytes([8, 0]) and packet[23] == socket.IPPROTO_UDP:
        ports.add(int.from_bytes(packet[36:38], "big"))
print(read, *ports)
"""

LOSE_A_HANDSHAKE = "add rule inet cut input udp dport 2378 @th,64,8 1 quota until 200 bytes counter drop"
"""Drops the next handshake initiation (176 bytes). Dropping one on each host simulates two handshakes that collide."""


@pytest.fixture
def hosts() -> Iterator[list[Host]]:
    with network_of_hosts(2) as network:
        yield network.hosts


def key_in(features: list[str], prefix: str) -> str:
    return next((word.removeprefix(prefix) for word in features if word.startswith(prefix)), "")


def test_encrypted_network_sends_no_plaintext_and_keeps_connections_through_a_key_rotation(
    hosts: list[Host], tmp_path: Path
) -> None:
    running: list[subprocess.Popen[str]] = []

    def run(*command: str) -> subprocess.Popen[str]:
        running.append(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        return running[-1]

    def read_line(process: subprocess.Popen[str]) -> str:
        assert process.stdout is not None
        return process.stdout.readline()

    def send_keys(keys: list[str], next_keys: list[str], key_round: int) -> list[list[str]]:
        """Send these keys to all hosts, and return the feature flags that each host then reports."""
        peers = [(host.address, *both) for host, *both in zip(hosts, keys, next_keys, strict=True)]
        for process in host_processes:
            assert process.stdin is not None
            process.stdin.write(json.dumps((peers, key_round)) + "\n")
            process.stdin.flush()
        answers = [read_line(process).split() for process in host_processes]
        assert [answer[0] for answer in answers] == ["ready", "ready"]
        return answers

    try:
        host_processes = [
            run(*host.enter, sys.executable, overlay_host.__file__, str(tmp_path / host.namespace), str(host.number + 1))
            for host in hosts
        ]
        first = [read_line(process).split() for process in host_processes]
        tasks, keys = [features[0] for features in first], [key_in(features, KEY) for features in first]
        send_keys(keys, ["", ""], 0)
        inside = [("nsenter", "--net", "--target", task, sys.executable, "-c") for task in tasks]
        wire, server = run(*hosts[0].enter, sys.executable, "-c", WIRE), run(*inside[1], SERVER)
        assert read_line(wire) == read_line(server) == "listens\n"
        client = run(*inside[0], CLIENT)
        assert read_line(client) == "connected\n"

        # Request a rotation: each host generates a key, reports that it is ready for the other's, and switches over.
        next_keys = [key_in(features, NEXT) for features in send_keys(keys, ["", ""], 1)]
        assert all(next_keys)
        assert not {*next_keys} & {*keys}
        ready = [key_in(features, READY) for features in send_keys(keys, next_keys, 1)]
        assert ready == [next_keys[1][:8], next_keys[0][:8]]
        for host in hosts:
            host.run("nft", LOSE_A_HANDSHAKE)
        changed = send_keys(next_keys, ["", ""], 1)
        assert [key_in(features, KEY) for features in changed] == next_keys
        assert [key_in(features, ROUND) for features in changed] == ["1", "1"]
        assert not any(key_in(features, NEXT) or key_in(features, READY) for features in changed)
        # The connection continues with the new keys. The client exits after receiving another 100 kB.
        total, longest = client.communicate("\n", timeout=60)[0].split()
        print(f"{total} bytes, longest silence {float(longest):.3f} s")
        assert float(longest) < 4.8, "WireGuard alone takes five seconds for another handshake"
        assert any("packets 1 " in host.run("nft", "list chain inet cut input") for host in hosts)

        read, *ports = wire.communicate(timeout=10)[0].split()
        assert (read, ports) == ("False", ["2378"])
    finally:
        for process in running[: len(hosts)]:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.communicate(timeout=20)  # a host stops wireguard-go when its stdin closes
        for process in running:
            process.kill()
            process.wait()


class TwoHosts:
    """Two hosts with one task each, whose updates the test writes."""

    def __init__(self, stack: contextlib.ExitStack, hosts: list[Host], directory: Path) -> None:
        self.addresses = [host.address for host in hosts]
        self._processes = []
        for host in hosts:
            command = (
                *host.enter,
                sys.executable,
                overlay_host.__file__,
                str(directory / host.namespace),
                str(host.number + 1),
            )
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            self._processes.append(stack.enter_context(process))
        first = [process.stdout.readline().split() for process in self._processes]
        self._keys = [key_in(features, KEY) for features in first]
        self._sockets = []
        for features in first:
            udp = namespaces.inside(f"/proc/{features[0]}/ns/net", lambda: socket.socket(type=socket.SOCK_DGRAM))
            udp.bind(("", 5000))
            self._sockets.append(stack.enter_context(udp))

    def update(self, *stages: TunnelStage) -> None:
        """Send each host the current addresses, and its stage."""
        peers = [(address, key, "") for address, key in zip(self.addresses, self._keys, strict=True)]
        for process, stage in zip(self._processes, stages, strict=True):
            print(json.dumps((peers, 0, stage)), file=process.stdin, flush=True)
        assert all(process.stdout.readline().startswith("ready") for process in self._processes)

    def delivers(self, sender: int, seconds: float = 20) -> bool:
        """Return True if a datagram from the task of host `sender` reaches the other task in time."""
        receiver = self._sockets[1 - sender]
        token = secrets.token_bytes()
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            self._sockets[sender].sendto(token, (f"10.9.0.{2 - sender}", 5000))
            while select.select([receiver], [], [], 0.1)[0]:
                if receiver.recv(99) == token:
                    return True
        return False


@pytest.fixture
def pair(hosts: list[Host], tmp_path: Path) -> Iterator[TwoHosts]:
    with contextlib.ExitStack() as stack:
        yield TwoHosts(stack, hosts, tmp_path)


def test_hosts_in_neighbouring_stages_reach_each_other_and_the_last_stage_refuses_clear_text(pair: TwoHosts) -> None:
    for stages in ((CHECKING, SWITCHING), (SWITCHING, ON)):
        pair.update(*stages)
        assert pair.delivers(0)
        assert pair.delivers(1)
    pair.update(CHECKING, ON)
    assert pair.delivers(1)
    assert not pair.delivers(0, seconds=0.5)


@pytest.mark.long
def test_unreachable_route_of_the_tunnel_returns_after_another_program_removes_it(hosts: list[Host], pair: TwoHosts) -> None:
    pair.update(ON, ON)
    assert pair.delivers(0)
    before = hosts[0].run("ip", "route", "show", "type", "unreachable")
    assert before
    hosts[0].run("ip", "route", "flush", "type", "unreachable")
    deadline = time.monotonic() + 60
    while hosts[0].run("ip", "route", "show", "type", "unreachable") != before:
        assert time.monotonic() < deadline, "the route has not returned"
        time.sleep(0.2)


def test_the_path_to_the_own_ipv6_address_of_a_host_can_be_measured(hosts: list[Host]) -> None:
    assert hosts[0].call(lambda: PathMtuCache().path_mtu(["::1"])) >= 1500


def test_encrypted_network_follows_the_new_address_of_a_host(hosts: list[Host], pair: TwoHosts) -> None:
    pair.update(OFF, OFF)
    assert pair.delivers(0)
    hosts[1].run("ip", "address", "del", f"{hosts[1].address}/24", "dev", "eth0")
    pair.addresses[1] = f"{NET}.77"
    hosts[1].run("ip", "address", "add", f"{pair.addresses[1]}/24", "dev", "eth0")
    pair.update(OFF, OFF)
    assert pair.delivers(0)
    assert pair.delivers(1)

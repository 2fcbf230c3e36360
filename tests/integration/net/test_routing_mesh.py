"""The routing mesh: a published port works on every host, wherever its tasks run. Network namespaces act as hosts."""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.hosts import mesh_host, namespaces
from tests.support.hosts.namespaces import Host, Network, network_of_hosts
from tests.support.hosts.overlay_testbed import DROP_TCP, PATIENT_CLIENT

pytestmark = pytest.mark.needs("root", "net")

SERVER = """
import socket, sys
server = socket.create_server(("", int(sys.argv[2])), backlog=100)
print("listens", flush=True)
while True:
    client, address = server.accept()
    client.sendall(f"{sys.argv[1]} {address[0]}".encode())
    client.close()
"""

CLIENT = """
import socket, sys
for _ in range(int(sys.argv[2])):
    try:
        print(socket.create_connection((sys.argv[1], 8080), timeout=10).recv(99).decode())
    except OSError as error:
        print(type(error).__name__)
"""


FROM_ONE_PORT = """
import socket, sys
held = []
for number in range(20):
    for address in sys.argv[1:]:
        client = socket.socket()
        client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        client.bind(("", 20000 + number))
        client.settimeout(10)
        try:
            client.connect((address, 8080))
            print(client.recv(99).decode())
        except OSError as error:
            print(type(error).__name__)
        held.append(client)
"""


SLOW_SERVER = """
import socket
server = socket.create_server(("", 8080))
print("listens", flush=True)
client, _ = server.accept()
server.close()
client.sendall(client.recv(99))
"""

SLOW_CLIENT = """
import socket, sys
client = socket.create_connection((sys.argv[1], 8080), timeout=30)
print("connected", flush=True)
client.sendall(sys.stdin.readline().encode())
print(client.recv(99).decode(), end="", flush=True)
"""


class MeshTestbed:
    """Four test hosts. The last one is an external client outside the cluster."""

    def __init__(self, network: Network, directory: Path) -> None:
        self.hosts = network.hosts
        self._directory = directory
        self._processes: list[subprocess.Popen[str]] = []
        self.meshes: list[subprocess.Popen[str]] = []

    def spawn(self, host: Host, *command: str) -> subprocess.Popen[str]:
        """Start a program on a host and wait for its first line of output."""
        process = subprocess.Popen([*host.enter, *command], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._processes.append(process)
        assert process.stdout is not None
        assert process.stdout.readline()
        return process

    def serve(self, host: Host, name: str, port: int = 8080) -> None:
        self.spawn(host, "python3", "-c", SERVER, name, str(port))

    def mesh(self, tasks: dict[int, int]) -> None:
        """Start the routing mesh for port 8080 on the first three hosts. `tasks` gives the task count by host number."""
        for host in self.hosts[:3]:
            message = self.message(host, tasks)
            self.meshes.append(
                self.spawn(host, sys.executable, mesh_host.__file__, str(self._directory / str(host.number)), message)
            )

    def message(self, host: Host, tasks: dict[int, int]) -> str:
        hosts = [one.address for one in self.hosts[:3]]
        ports = {8080: {self.hosts[number].address: count for number, count in tasks.items()}}
        return json.dumps({"here": host.address, "hosts": hosts, "ports": ports})

    def send(self, number: int, line: str) -> None:
        mesh = self.meshes[number]
        assert mesh.stdin is not None
        mesh.stdin.write(f"{line}\n")
        mesh.stdin.flush()

    def query(self, number: int, question: str) -> str:
        self.send(number, question)
        mesh = self.meshes[number]
        assert mesh.stdout is not None
        return mesh.stdout.readline().strip()

    def responses(self, client: int, address: str, times: int = 1) -> Counter[str]:
        """Connect repeatedly, and count the responses. Each names the server and the client address that it saw."""
        return Counter(self.hosts[client].run("python3", "-c", CLIENT, address, str(times)).splitlines())

    def close(self) -> None:
        for process in self._processes:
            process.kill()
            process.wait()


@pytest.fixture
def testbed(tmp_path: Path) -> Iterator[MeshTestbed]:
    with network_of_hosts(4) as network:
        made = MeshTestbed(network, tmp_path)
        yield made
        made.close()


def until(true: Callable[[], object], what: str, seconds: float = 60.0) -> None:
    deadline = time.monotonic() + seconds
    while not true():
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(0.05)


def test_routing_mesh_serves_a_port_on_every_host_and_preserves_the_client_address(testbed: MeshTestbed) -> None:
    one, two, three, outside = (host.address for host in testbed.hosts)
    testbed.serve(testbed.hosts[1], "b")
    testbed.serve(testbed.hosts[2], "c")
    testbed.mesh({1: 1, 2: 2})
    for address in (one, two, three):
        found = testbed.responses(3, address, 200)  # the backend is chosen at random
        assert found.keys() == {f"b {outside}", f"c {outside}"}, found
        assert found[f"c {outside}"] > found[f"b {outside}"], found

    # A client connects to several hosts from the same source port, and keeps the connections open.
    found = Counter(testbed.hosts[3].run("python3", "-c", FROM_ONE_PORT, one, two, three).splitlines())
    assert found.keys() == {f"b {outside}", f"c {outside}"}, found

    # Clients on the cluster's hosts connect locally and through another host.
    for client, address in ((0, "127.0.0.1"), (0, one), (1, one), (2, one), (1, "127.0.0.1")):
        seen = testbed.responses(client, address, 60)
        assert {text.split()[0] for text in seen} == {"b", "c"}, (client, address, seen)

    # Deleted rules are restored, and the repairs are counted.
    testbed.hosts[0].run("nft", "delete", "table", "ip", "stackd_mesh")
    testbed.hosts[0].run("ip", "rule", "delete", "priority", "2000")
    until(lambda: testbed.query(0, "mended") == "2", "both changes are repaired")
    assert testbed.responses(3, one, 60).keys() == {f"b {outside}", f"c {outside}"}

    # A removed task gets no connections. Without any task, the port is closed.
    testbed.send(0, testbed.message(testbed.hosts[0], {2: 1}))
    until(lambda: testbed.responses(3, one, 10).keys() == {f"c {outside}"}, "only c answers")
    testbed.send(0, testbed.message(testbed.hosts[0], {}))
    until(lambda: testbed.responses(3, one).keys() == {"ConnectionRefusedError"}, "the port is closed")


def test_routing_mesh_does_not_take_over_a_port_that_a_host_process_listens_on(testbed: MeshTestbed) -> None:
    outside = testbed.hosts[3].address
    testbed.serve(testbed.hosts[0], "own")
    testbed.serve(testbed.hosts[1], "task")
    testbed.mesh({1: 1})
    assert testbed.responses(3, testbed.hosts[0].address, 5).keys() == {f"own {outside}"}
    assert testbed.responses(3, testbed.hosts[2].address, 5).keys() == {f"task {outside}"}
    (conflict,) = json.loads(testbed.query(0, "clashes")).values()
    assert conflict.startswith("port 8080/tcp of shop_web is already in use on this node by python3, process ")


def test_routing_mesh_keeps_an_open_connection_after_its_port_is_removed(testbed: MeshTestbed) -> None:
    address = testbed.hosts[0].address
    testbed.spawn(testbed.hosts[1], "python3", "-c", SLOW_SERVER)
    testbed.mesh({1: 1})
    client = testbed.spawn(testbed.hosts[3], "python3", "-c", SLOW_CLIENT, address)
    for host in testbed.hosts[:3]:
        testbed.send(host.number, testbed.message(host, {}))
    until(lambda: "tcp . 8080" not in testbed.hosts[0].run("nft", "list", "ruleset"), "the port is removed")
    assert client.communicate("last words\n", timeout=30)[0] == "last words\n"


def test_connection_attempt_to_a_removed_host_reaches_another_and_an_open_connection_stays(testbed):
    entry, lost, other, outside = testbed.hosts
    testbed.spawn(lost, "python3", "-c", SLOW_SERVER)
    testbed.serve(other, "other")
    testbed.mesh({1: 1})
    connected = testbed.spawn(outside, "python3", "-c", SLOW_CLIENT, entry.address)
    lost.run("nft", DROP_TCP)
    connecting = testbed.spawn(outside, "python3", "-c", PATIENT_CLIENT, entry.address, "8080")
    until(lambda: "packets 0" not in lost.run("nft", "list table inet lost"), "the SYN is lost")

    for host in (other, entry):
        testbed.send(host.number, testbed.message(host, {2: 1}))

    assert connecting.stdout.read() == f"other {outside.address}\n"
    lost.run("nft", "delete table inet lost")
    assert connected.communicate("last words\n", timeout=30)[0] == "last words\n"


TAILSCALE_RULES = """
add table ip ts
add chain ip ts in { type filter hook input priority 0; }
add chain ip ts through { type filter hook forward priority 0; }
add rule ip ts in iifname != { lo, eth0 } ip saddr 100.64.0.0/10 drop
add rule ip ts through oifname eth0 ip saddr 100.64.0.0/10 drop
"""


@pytest.fixture
def tailnet(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(namespaces, "NET", "100.64.0")


def test_routing_mesh_answers_the_tailnet_and_the_node_beside_tailscales_rules(tailnet: None, testbed: MeshTestbed) -> None:
    entry, _, _, laptop = testbed.hosts
    entry.run("nft", TAILSCALE_RULES)
    testbed.serve(testbed.hosts[1], "b")
    testbed.mesh({1: 1})
    assert testbed.responses(3, entry.address) == {f"b {laptop.address}": 1}
    assert testbed.responses(0, "127.0.0.1") == {f"b {entry.address}": 1}


def test_routing_mesh_gives_up_the_former_address_of_its_host(testbed: MeshTestbed) -> None:
    testbed.mesh({1: 1})
    host, other = testbed.hosts[:2]
    testbed.send(0, json.dumps({"here": "240.83.0.1", "hosts": ["240.83.0.1", other.address], "ports": {}}))

    def addresses() -> list[str]:
        return host.run("ip", "-4", "-brief", "address", "show", "stackd-mesh").split()[2:]

    until(lambda: addresses() == ["240.83.0.1/32"], "the device has only the new address")


def test_routing_mesh_claims_no_address_that_its_host_has_lost_to_a_neighbour(testbed: MeshTestbed) -> None:
    testbed.mesh({1: 1})
    host, other = testbed.hosts[:2]
    lost = f"{host.address.rpartition('.')[0]}.99"
    testbed.send(0, json.dumps({"here": lost, "hosts": [lost, other.address], "ports": {"8080": {other.address: 1}}}))
    until(lambda: "stackd-mesh" not in host.run("ip", "link"), "the host has left the mesh")
    testbed.send(0, testbed.message(host, {1: 1}))
    until(lambda: "stackd-mesh" in host.run("ip", "link"), "the host is back with an address of its own")

"""Overlay reconcilers on the real kernel, with network namespaces as tasks that connect to each other."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.engine.state.values import Attachment
from stackd.net import desired_state
from stackd.net.desired_state import DesiredNetwork, NetworkService, NodeNetworks
from stackd.net.overlay import apply
from stackd.net.overlay.member import OverlayMember
from stackd.net.overlay.plan import veths_of
from stackd.net.overlay.reconciler import OverlayReconciler

FRONT, BACK = NetworkId("front"), NetworkId("back")

SERVER = """
import socket, sys
server = socket.create_server((sys.argv[1], 80), family=socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET)
print("listens", flush=True)
while True:
    client, _ = server.accept()
    client.sendall(sys.argv[2].encode())
    client.close()
"""

CLIENT = """
import socket, sys
for _ in range(int(sys.argv[2])):
    try:
        print(socket.create_connection((sys.argv[1], 80), timeout=10).recv(99).decode())
    except OSError as error:
        print(type(error).__name__)
"""

PATIENT_CLIENT = """
import socket, sys
client = socket.socket(socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET)
client.setblocking(False)
client.connect_ex((sys.argv[1], int(sys.argv[2])))
print("sent the SYN", flush=True)
client.settimeout(40)
print(client.recv(99).decode())
"""

DROP_TCP = "table inet lost { chain in { type filter hook input priority 0; meta l4proto tcp counter drop; }; }"

UDP_SERVER = """
import socket, sys
server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind(("0.0.0.0", 80))
print("listens", flush=True)
while True:
    _, client = server.recvfrom(99)
    server.sendto(sys.argv[1].encode(), client)
"""

UDP_CLIENT = """
import socket, sys
client = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
client.settimeout(10)
client.connect((sys.argv[1], 80))
for _ in sys.stdin:
    client.send(b"who?")
    print(client.recv(99).decode(), flush=True)
"""


class OverlayTestbed:
    """Creates overlay reconcilers in separate data directories, and processes in new network namespaces as tasks."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._processes: list[subprocess.Popen[str]] = []
        self._reconcilers: list[OverlayReconciler] = []
        self.tasks: dict[TaskId, subprocess.Popen[str]] = {}

    def reconciler(self, name: str = "one") -> OverlayReconciler:
        owner = self._directory / name
        owner.mkdir(exist_ok=True)
        made = OverlayReconciler(owner)
        self._reconcilers.append(made)
        return made

    def directory(self, name: str = "one") -> Path:
        """Return the directory that holds a reconciler's network namespaces."""
        return apply.OverlayKernel(self._directory / name).directory

    def spawn(self, *command: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._processes.append(process)
        return process

    def member(self, name: str, **addresses: str) -> tuple[OverlayMember, str]:
        """Start a task with the given address on each network. Return it with the path of its namespace."""
        process = self.spawn("unshare", "--net", "sh", "-c", "ip link set lo up; echo ready; exec sleep 600")
        assert process.stdout is not None
        process.stdout.readline()
        self.tasks[TaskId(name)] = process
        attachments = [Attachment(network=NetworkId(key), v4=f"{v4}/24", v6=v6_of(v4) + "/64") for key, v4 in addresses.items()]
        veths = veths_of(f"sd{name}", attachments)
        return OverlayMember(
            TaskId(name), f"sd{name}", veths, "", lambda: process.poll() is None
        ), f"/proc/{process.pid}/ns/net"

    def inside(self, task: str, *command: str) -> str:
        entered = ("nsenter", "--net", "--target", str(self.tasks[TaskId(task)].pid), *command)
        return subprocess.run(entered, capture_output=True, text=True, check=True).stdout

    def run(self, task: str, script: str, *arguments: str, wait: bool = True) -> subprocess.Popen[str]:
        """Run a Python script in a task's namespace. With `wait`, wait for its first line of output."""
        pid = str(self.tasks[TaskId(task)].pid)
        process = self.spawn("nsenter", "--net", "--target", pid, "python3", "-c", script, *arguments)
        assert process.stdout is not None
        if wait:
            process.stdout.readline()
        return process

    def serve(self, task: str, address: str) -> None:
        self.run(task, SERVER, address, task)

    def connect(self, task: str, address: str, times: int = 1) -> list[str]:
        """Connect from a task to `address`, and return the name of the server, or the error, for each attempt."""
        return self.inside(task, "python3", "-c", CLIENT, address, str(times)).split()

    def close(self) -> None:
        for reconciler in self._reconcilers:
            for task in self.tasks:
                reconciler.detach(task)
            reconciler.close()
        for process in self._processes:
            process.kill()
            process.wait()


def v6_of(v4: str) -> str:
    _, network, _, number = v4.split(".")
    return f"fd00:{network}::{number}"


def a_service(virtual: str, stopping=(), **members: str) -> NodeNetworks:
    """Return an update with the service "web" on the network "front"."""
    tasks = tuple(
        desired_state.NetworkMember(
            task_id=TaskId(name), node_id=NodeId("node"), slot=1, v4=v4, v6=v6_of(v4), balanced=name not in stopping
        )
        for name, v4 in members.items()
    )
    web = NetworkService(id=ServiceId("web"), name="web", stack="", v4=virtual, v6=v6_of(virtual), members=tasks)
    return NodeNetworks(generation=1, complete=True, networks=(DesiredNetwork(id=FRONT, name="front", services=(web,)),))


def until(true: Callable[[], object], what: str, seconds: float = 60.0) -> None:
    deadline = time.monotonic() + seconds
    while not true():
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(0.02)

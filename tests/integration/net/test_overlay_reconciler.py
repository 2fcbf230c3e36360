"""The overlay reconciler against the real kernel. Network namespaces act as tasks and connect to each other."""

from __future__ import annotations

import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.engine.state.values import Attachment
from stackd.net import desired_state
from stackd.net.desired_state import DesiredNetwork, NetworkService, NodeNetworks
from stackd.net.kernel import namespaces
from stackd.net.kernel.nftables import RulesetWatcher
from stackd.net.overlay import apply
from stackd.net.overlay.endpoint import OverlayEndpoint
from stackd.net.overlay.load_balancer import VipBackends
from stackd.net.overlay.load_balancer_netlink import encode_backend_update
from stackd.net.overlay.plan import veths_of
from stackd.net.overlay.reconciler import OverlayMember, OverlayReconciler

pytestmark = pytest.mark.needs("root", "net")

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


@pytest.fixture
def testbed(tmp_path: Path) -> Iterator[OverlayTestbed]:
    made = OverlayTestbed(tmp_path)
    yield made
    made.close()
    assert not [name for name in ("one", "two") if made.directory(name).exists()]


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


def test_overlay_connects_only_tasks_that_share_a_network(testbed: OverlayTestbed) -> None:
    reconciler = testbed.reconciler()
    reconciler.open([])
    reconciler.attach(*testbed.member("a", front="10.9.0.2"))
    reconciler.attach(*testbed.member("b", front="10.9.0.3", back="10.8.0.3"))
    reconciler.attach(*testbed.member("c", back="10.8.0.4"))
    testbed.serve("b", "0.0.0.0")
    testbed.serve("c", "::")
    assert testbed.connect("a", "10.9.0.3") == ["b"]
    assert testbed.connect("c", "10.8.0.3") == ["b"]
    assert testbed.connect("b", "fd00:8::4") == ["c"]
    assert testbed.connect("a", "10.8.0.4") == ["OSError"]  # no route


def test_overlay_networks_of_two_daemons_can_use_the_same_subnet(testbed: OverlayTestbed) -> None:
    for name in ("one", "two"):
        reconciler = testbed.reconciler(name)
        reconciler.open([])
        reconciler.attach(*testbed.member(f"{name}1", front="10.9.0.2"))
        reconciler.attach(*testbed.member(f"{name}2", front="10.9.0.3"))
        testbed.serve(f"{name}2", "0.0.0.0")
    assert testbed.connect("one1", "10.9.0.3") == ["one2"]
    assert testbed.connect("two1", "10.9.0.3") == ["two2"]


def test_task_marked_for_shutdown_is_a_serving_sibling_until_it_drains(testbed: OverlayTestbed) -> None:
    """A replacement learns its ports from such a task. Without them, it would get connections before it listens."""
    reconciler = testbed.reconciler()
    reconciler.open([])
    reconciler.submit(a_service("10.9.0.100", stopping={"old"}, old="10.9.0.2", new="10.9.0.3"))
    reconciler.attach(*testbed.member("old", front="10.9.0.2"))
    reconciler.attach(*testbed.member("new", front="10.9.0.3"))
    reconciler.set_serving(TaskId("old"), serves=True)
    assert reconciler.serving_siblings(TaskId("new")) == {"old"}
    reconciler.set_serving(TaskId("old"), serves=False)
    assert reconciler.serving_siblings(TaskId("new")) == set()


def test_virtual_ip_balances_connections_evenly_across_serving_tasks(testbed: OverlayTestbed) -> None:
    reconciler = testbed.reconciler()
    reconciler.open([])
    reconciler.submit(a_service("10.9.0.100", a="10.9.0.2", b="10.9.0.3", c="10.9.0.5"))
    for name, address in (("a", "10.9.0.2"), ("b", "10.9.0.3"), ("c", "10.9.0.5"), ("client", "10.9.0.4")):
        reconciler.attach(*testbed.member(name, front=address))
    assert testbed.connect("client", "10.9.0.100", 3) == ["ConnectionRefusedError"] * 3
    assert testbed.connect("client", "fd00:9::100") == ["ConnectionRefusedError"]
    for name in "abc":
        testbed.serve(name, "0.0.0.0")
        testbed.serve(name, "::")
        reconciler.set_serving(TaskId(name), serves=True)
    assert set(testbed.connect("client", "fd00:9::100", 40)) == {"a", "b", "c"}
    answers = testbed.connect("client", "10.9.0.100", 300)
    counts = [answers.count(name) for name in "abc"]
    assert sum(counts) == 300
    assert sum((count - 100) ** 2 / 100 for count in counts) < 27.6, (
        counts
    )  # chi-square test with a one-in-a-million chance of a false failure
    assert set(testbed.connect("a", "10.9.0.100", 40)) == {"a", "b", "c"}  # a task can also reach itself
    reconciler.set_serving(TaskId("a"), serves=False)
    assert set(testbed.connect("client", "10.9.0.100", 40)) == {"b", "c"}


def test_load_balancer_update_over_raw_netlink_creates_the_same_rules_as_nft_commands(testbed: OverlayTestbed) -> None:
    _, namespace = testbed.member("a")
    endpoint, watcher = OverlayEndpoint(namespace), namespaces.inside(namespace, RulesetWatcher)

    def behind(tasks: int) -> VipBackends:
        return {
            prefix + "100": tuple(f"{prefix}{number}" for number in range(1, tasks + 1)) for prefix in ("10.9.0.", "fd00::")
        }

    def rules() -> str:
        return testbed.inside("a", "nft", "list", "table", "inet", "stackd")

    def loaded(balance: VipBackends) -> str:
        endpoint.load_rules({})
        endpoint.load_rules(balance)
        return rules()

    for tasks in (1, 2, 40):
        wanted = loaded(behind(tasks))
        assert loaded(behind(3)) != wanted
        watcher.load(encode_backend_update(behind(3), behind(tasks)))
        assert rules() == wanted
    endpoint.load_rules({})
    with pytest.raises(FileNotFoundError):
        watcher.load(encode_backend_update(behind(3), behind(2)))
    watcher.accept()  # reads the next response, which shows that no earlier one is left
    watcher.close()
    endpoint.close()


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


def test_virtual_ip_moves_a_udp_client_to_another_task_when_its_backend_is_removed(testbed: OverlayTestbed) -> None:
    reconciler = testbed.reconciler()
    reconciler.open([])
    reconciler.submit(a_service("10.9.0.100", a="10.9.0.2", b="10.9.0.3"))
    for name, address in (("a", "10.9.0.2"), ("b", "10.9.0.3"), ("client", "10.9.0.4")):
        reconciler.attach(*testbed.member(name, front=address))
    for name in "ab":
        testbed.run(name, UDP_SERVER, name)
        reconciler.set_serving(TaskId(name), serves=True)
    client = testbed.run("client", UDP_CLIENT, "10.9.0.100", wait=False)
    assert client.stdin is not None
    assert client.stdout is not None
    answers = []
    for _ in range(2):
        print("again", file=client.stdin, flush=True)
        answers.append(client.stdout.readline().strip())
        reconciler.set_serving(TaskId(answers[0]), serves=False)
    assert sorted(answers) == ["a", "b"]


def test_overlay_reconciler_repairs_and_counts_external_changes(testbed: OverlayTestbed) -> None:
    reconciler = testbed.reconciler()
    reconciler.submit(a_service("10.9.0.100", b="10.9.0.3"))
    reconciler.open([])
    reconciler.attach(*testbed.member("a", front="10.9.0.2"))
    reconciler.attach(*testbed.member("b", front="10.9.0.3"))
    testbed.serve("b", "0.0.0.0")
    reconciler.set_serving(TaskId("b"), serves=True)
    directory = testbed.directory()
    assert reconciler.differences() == []
    assert reconciler.repairs == 0
    for number, command in enumerate(
        (
            ("ip", "address", "flush", "dev", "eth1"),
            ("ip", "link", "delete", "eth1"),
            ("ip", "route", "delete", "10.9.0.0/24"),
            ("ip", "link", "set", "eth1", "down"),
            ("nft", "delete", "table", "inet", "stackd"),
            ("nft", "flush", "chain", "inet", "stackd", "output"),
            ("nsenter", f"--net={directory}/front", "ip", "link", "delete", "bridge"),
            ("umount", f"{directory}/front"),
        )
    ):
        before = reconciler.repairs
        testbed.inside("a", *command)
        until(lambda: reconciler.repairs > before, f"{' '.join(command)} is noticed")  # noqa: B023
        until(lambda: testbed.connect("a", "10.9.0.100") == ["b"], f"{' '.join(command)} is repaired")
        assert reconciler.repairs > number


def test_overlay_reconciler_repairs_drift_while_updates_keep_arriving(testbed: OverlayTestbed) -> None:
    reconciler, update = testbed.reconciler(), a_service("10.9.0.100", b="10.9.0.3")
    reconciler.open([])
    reconciler.attach(*testbed.member("a", front="10.9.0.2"))
    over = threading.Event()

    def send_updates() -> None:
        while not over.wait(0.2):
            reconciler.submit(update)

    sender = threading.Thread(target=send_updates)
    sender.start()
    try:
        with reconciler._lock:  # keeps the reconciler from repairing it before the assertion
            testbed.inside("a", "ip", "link", "delete", "eth1")
            assert reconciler.differences() != []
        until(lambda: reconciler.differences() == [], "the interface is back")
    finally:
        over.set()
        sender.join()


def test_two_daemons_can_remove_the_same_orphaned_networks_concurrently(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(apply, "NAMESPACES", tmp_path)
    for network in ("front", "back"):
        namespaces.make(tmp_path / "one" / network)
    (tmp_path / "one" / "owner").write_text(str(tmp_path / "gone"))
    remove = namespaces.remove

    def remove_late(path: Path) -> None:
        monkeypatch.setattr(namespaces, "remove", remove)
        apply.remove_orphans()  # the other daemon finishes first
        remove(path)

    monkeypatch.setattr(namespaces, "remove", remove_late)
    apply.remove_orphans()
    assert not list(tmp_path.iterdir())


def test_pause_between_overlay_network_checks_depends_on_their_cpu_time_not_their_wall_time(tmp_path: Path) -> None:
    """Otherwise drift checks would become rare on a busy host."""
    checks: list[float] = []

    def wait() -> tuple[str, ...]:
        checks.append(time.monotonic())
        time.sleep(1)
        return ()

    reconciler = OverlayReconciler(tmp_path, repair_others=wait)
    reconciler.open([])
    try:
        until(lambda: len(checks) == 3, "the next drift check runs", 30)
    finally:
        reconciler.close()


def test_restarted_overlay_reconciler_adopts_running_tasks_and_removes_unused_networks(testbed: OverlayTestbed) -> None:
    first = testbed.reconciler()
    first.submit(a_service("10.9.0.100", b="10.9.0.3"))
    first.open([])
    members = {name: testbed.member(name, **{net: address}) for name, net, address in TASKS}
    for member, namespace in members.values():
        first.attach(member, namespace)
    testbed.serve("b", "0.0.0.0")
    first.set_serving(TaskId("b"), serves=True)
    first.close()  # leaves the kernel state as a killed daemon would
    testbed.tasks[TaskId("c")].kill()
    testbed.tasks[TaskId("c")].wait()
    second = testbed.reconciler()
    assert testbed.connect("a", "10.9.0.100") == ["b"]
    living = [members[name] for name in "ab"]
    second.open([(member, namespace) for member, namespace in living])
    second.set_serving(TaskId("b"), serves=True)
    assert testbed.connect("a", "10.9.0.100") == ["b"]
    assert second.repairs == 0
    directory = testbed.directory()
    assert sorted(path.name for path in directory.iterdir()) == ["front", "owner"]


TASKS = (("a", "front", "10.9.0.2"), ("b", "front", "10.9.0.3"), ("c", "back", "10.8.0.4"))

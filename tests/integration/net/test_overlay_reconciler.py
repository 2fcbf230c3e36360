"""The overlay reconciler against the real kernel. Network namespaces act as tasks and connect to each other."""

from __future__ import annotations

import re
import threading
import time
from pathlib import Path

import pytest

from stackd.base.ids import TaskId
from stackd.net.kernel import namespaces
from stackd.net.kernel.nftables import RulesetWatcher
from stackd.net.overlay import apply
from stackd.net.overlay.load_balancer import VipBackends, keeping_positions
from stackd.net.overlay.load_balancer_netlink import encode_backend_update
from stackd.net.overlay.reconciler import OverlayReconciler
from stackd.net.overlay.task_rules import Ruleset, TaskRules
from tests.support.hosts.overlay_testbed import (
    DROP_TCP,
    PATIENT_CLIENT,
    UDP_CLIENT,
    UDP_SERVER,
    OverlayTestbed,
    a_service,
    until,
)

pytestmark = pytest.mark.needs("root", "net")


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


def test_task_marked_for_shutdown_counts_as_a_serving_replica_until_its_connections_are_drained(
    testbed: OverlayTestbed,
) -> None:
    """A replacement learns its ports from such a task. Without them, it would get connections before it listens."""
    reconciler = testbed.reconciler()
    reconciler.open([])
    reconciler.submit(a_service("10.9.0.100", stopping={"old"}, old="10.9.0.2", new="10.9.0.3"))
    reconciler.attach(*testbed.member("old", front="10.9.0.2"))
    reconciler.attach(*testbed.member("new", front="10.9.0.3"))
    reconciler.set_serving(TaskId("old"), serves=True)
    assert reconciler.serving_siblings(TaskId("new")) == ["old"]
    reconciler.set_serving(TaskId("old"), serves=False)
    assert reconciler.serving_siblings(TaskId("new")) == []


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
    task_rules, watcher = TaskRules(namespace), namespaces.inside(namespace, RulesetWatcher)

    def behind(tasks: int) -> VipBackends:
        return {
            prefix + "100": tuple(f"{prefix}{number}" for number in range(1, tasks + 1)) for prefix in ("10.9.0.", "fd00::")
        }

    def rules() -> str:
        return testbed.inside("a", "nft", "list", "table", "inet", "stackd")

    def loaded(balance: VipBackends) -> str:
        task_rules.load(Ruleset())
        task_rules.load(Ruleset(balance))
        return rules()

    for tasks in (1, 2, 40):
        wanted = loaded(behind(tasks))
        assert loaded(behind(3)) != wanted
        watcher.load(encode_backend_update(behind(3), behind(tasks)))
        assert rules() == wanted
    task_rules.load(Ruleset())
    with pytest.raises(FileNotFoundError):
        watcher.load(encode_backend_update(behind(3), behind(2)))
    watcher.generation()  # reads the next response, which shows that no earlier one is left
    watcher.close()
    task_rules.close()


def test_changes_of_a_large_service_give_the_same_rules_as_a_full_reload(
    testbed: OverlayTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, namespace = testbed.member("a")
    task_rules = TaskRules(namespace)
    reloads = []
    reload = task_rules._replace
    monkeypatch.setattr(task_rules, "_replace", lambda wanted: (reloads.append(wanted), reload(wanted)))
    backends: VipBackends = {}
    for first, last in ((1, 3), (1, 100), (11, 110), (20, 110), (20, 150), (50, 60), (1, 100), (0, 0), (1, 100), (None, None)):
        wanted = {"10.9.0.253": ("10.9.0.1",)}
        if first is not None:
            for prefix in ("10.9.0.", "fd00::"):
                wanted[prefix + "254"] = tuple(sorted(f"{prefix}{number}" for number in range(first, last)))
        backends = keeping_positions(backends, wanted)
        task_rules.load(Ruleset(backends))
        changed = _sorted_rules(testbed)
        reload(Ruleset(backends))
        assert changed == _sorted_rules(testbed) != []
    assert len(reloads) == 1
    task_rules.close()


def _sorted_rules(testbed: OverlayTestbed) -> list[str]:
    """Return the maps and chains of task "a". nft lists them in the order of their creation."""
    listing = testbed.inside("a", "nft", "list", "table", "inet", "stackd")
    return sorted(re.findall(r"^\t\w.*?^\t}", listing, re.MULTILINE | re.DOTALL))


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


@pytest.mark.parametrize(("virtual", "wildcard"), [("10.9.0.100", "0.0.0.0"), ("fd00:9::100", "::")])
def test_connection_attempt_to_a_lost_task_reaches_another_once_the_task_is_removed(testbed, virtual, wildcard):
    reconciler = testbed.reconciler()
    reconciler.submit(a_service("10.9.0.100", a="10.9.0.2", b="10.9.0.3"))
    reconciler.open([])
    for name, address in (("a", "10.9.0.2"), ("b", "10.9.0.3"), ("client", "10.9.0.4")):
        reconciler.attach(*testbed.member(name, front=address))
    testbed.inside("a", "nft", DROP_TCP)
    testbed.serve("b", wildcard)
    reconciler.set_serving(TaskId("a"), serves=True)
    reconciler.set_serving(TaskId("b"), serves=False)
    client = testbed.run("client", PATIENT_CLIENT, virtual, "80")
    until(lambda: "packets 0" not in testbed.inside("a", "nft", "list table inet lost"), "the SYN is lost")

    reconciler.set_serving(TaskId("b"), serves=True)
    reconciler.set_serving(TaskId("a"), serves=False)

    assert client.stdout.read() == "b\n"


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
        until(lambda: len(checks) >= 3, "the next drift check runs", 30)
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

"""Load balancing on a node with many tasks on one network."""

from __future__ import annotations

import asyncio

import msgspec
import pytest

from stackd.base.ids import ServiceId, TaskId
from stackd.net.overlay import balancer
from stackd.net.overlay.reconciler import OverlayReconciler
from tests.support.hosts.overlay_testbed import UDP_CLIENT, UDP_SERVER, OverlayTestbed, a_service, until

pytestmark = pytest.mark.needs("root", "net")

VIP, VIP6 = "10.9.0.100", "fd00:9::100"
SERVERS = {"a": "10.9.0.2", "b": "10.9.0.3"}
A, B = TaskId("a"), TaskId("b")


@pytest.fixture(autouse=True)
def _crowded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Count a network as crowded once it has more than the two servers."""
    monkeypatch.setattr(balancer, "EAGER_TASKS", len(SERVERS))
    monkeypatch.setattr("stackd.net.overlay.reconciler.CHECK_INTERVAL_SECONDS", 600.0)


def a_node(testbed: OverlayTestbed, clients: int) -> OverlayReconciler:
    """Return a reconciler with the servers `a`, which is the only backend, and `b`, and with clients c0, c1 and so on."""
    reconciler = testbed.reconciler()
    reconciler.open([])
    reconciler.submit(a_service(VIP, **SERVERS))
    for name, address in SERVERS.items():
        reconciler.attach(*testbed.member(name, front=address))
    reconciler.set_serving(A, serves=True)
    for number in range(clients):
        reconciler.attach(*testbed.member(f"c{number}", front=f"10.9.0.{10 + number}"))
    return reconciler


def replace_a_with_b(reconciler: OverlayReconciler) -> None:
    reconciler.set_serving(B, serves=True)
    reconciler.set_serving(A, serves=False)


def backends_of(testbed: OverlayTestbed, task: str) -> set[str]:
    rules = testbed.inside(task, "nft", "list", "table", "inet", "stackd")
    return {name for name, address in SERVERS.items() if f"to {address}" in rules or f": {address}" in rules}


@pytest.mark.parametrize(("clients", "at_once"), [(0, {"a", "b"}), (1, {"a"})])
def test_additional_backend_waits_for_the_next_check_only_on_a_crowded_network(testbed, clients, at_once) -> None:
    reconciler = a_node(testbed, clients)
    reconciler.set_serving(B, serves=True)
    assert backends_of(testbed, "a") == at_once
    reconciler.observations()
    assert backends_of(testbed, "a") == {"a", "b"}


def test_removed_backend_and_first_backend_never_wait(testbed: OverlayTestbed) -> None:
    reconciler = a_node(testbed, 1)
    reconciler.set_serving(A, serves=False)
    assert backends_of(testbed, "c0") == set()
    reconciler.set_serving(B, serves=True)
    assert backends_of(testbed, "c0") == {"b"}


def retire(reconciler: OverlayReconciler, *tasks: str) -> None:
    """Apply an update from the managers in which exactly these servers are marked for shutdown."""
    reconciler.submit(a_service(VIP, stopping=tasks, **SERVERS))
    reconciler.barrier().result()


def after_a_batch(
    testbed: OverlayTestbed, monkeypatch: pytest.MonkeyPatch, pause: float, clients: int = 1
) -> OverlayReconciler:
    """Return a node with the backends `a` and `b`, which has just begun a pause of this many seconds between batches."""
    monkeypatch.setattr(balancer, "BATCH_PAUSE_RATIO", 1e9)
    monkeypatch.setattr(balancer, "MAX_BATCH_PAUSE_SECONDS", pause)
    reconciler = a_node(testbed, clients)
    reconciler.set_serving(B, serves=True)
    reconciler.observations()
    retire(reconciler, "b")
    assert backends_of(testbed, "b") == {"a"}
    retire(reconciler)
    reconciler.observations()
    return reconciler


@pytest.mark.parametrize(("clients", "at_once"), [(0, {"b"}), (1, {"a", "b"})])
def test_retiring_backend_waits_for_a_batch_only_on_a_crowded_network_and_while_it_serves(
    testbed, monkeypatch, clients, at_once
) -> None:
    reconciler = after_a_batch(testbed, monkeypatch, 600, clients)
    retire(reconciler, "a")
    assert backends_of(testbed, "b") == at_once
    reconciler.set_serving(A, serves=False)
    assert backends_of(testbed, "b") == {"b"}


def test_last_backend_does_not_wait_for_a_batch(testbed, monkeypatch) -> None:
    retire(after_a_batch(testbed, monkeypatch, 600), "a", "b")
    assert backends_of(testbed, "c0") == set()


def test_failed_backend_does_not_wait_for_a_batch(testbed, monkeypatch) -> None:
    after_a_batch(testbed, monkeypatch, 600).set_serving(A, serves=False)
    assert backends_of(testbed, "c0") == {"b"}


def test_stopping_daemon_applies_the_batch(testbed, monkeypatch) -> None:
    reconciler = after_a_batch(testbed, monkeypatch, 600)
    retire(reconciler, "a")
    reconciler.close()
    assert backends_of(testbed, "c0") == {"b"}


def test_batch_is_applied_after_the_pause_without_another_change(testbed, monkeypatch) -> None:
    retire(after_a_batch(testbed, monkeypatch, 1), "a")
    until(lambda: backends_of(testbed, "c0") == {"b"}, "the batch is applied")


def test_stopping_task_waits_until_it_has_left_the_rules(testbed, monkeypatch) -> None:
    reconciler = after_a_batch(testbed, monkeypatch, 1)
    reconciler.submit(a_service(VIP, stopping=["a"], **SERVERS))
    asyncio.run(reconciler.wait_for_batch())
    assert backends_of(testbed, "c0") == {"b"}


@pytest.mark.parametrize(("vip", "listen"), [(VIP, "0.0.0.0"), (VIP6, "::")])
def test_first_connection_reaches_a_current_backend_while_the_daemon_hangs(testbed, vip: str, listen: str) -> None:
    reconciler = a_node(testbed, 1)
    for name in SERVERS:
        testbed.serve(name, listen)
    replace_a_with_b(reconciler)
    with reconciler._lock, reconciler._balancer._lock:
        assert testbed.connect("c0", vip, 3) == ["b"] * 3


def test_udp_client_follows_backend_changes(
    testbed: OverlayTestbed,
) -> None:
    reconciler = a_node(testbed, 1)
    for name in SERVERS:
        testbed.run(name, UDP_SERVER, name)
    client = testbed.run("c0", UDP_CLIENT, VIP, wait=False)
    print("ask", file=client.stdin, flush=True)
    assert client.stdout.readline() == "a\n"
    replace_a_with_b(reconciler)
    print("ask", file=client.stdin, flush=True)
    assert client.stdout.readline() == "b\n"


def test_idle_task_reaches_a_service_that_was_created_after_it(testbed: OverlayTestbed) -> None:
    reconciler = a_node(testbed, 1)
    testbed.serve("b", "0.0.0.0")
    update = a_service(VIP, **SERVERS)
    (network,) = update.networks
    second = msgspec.structs.replace(network.services[0], id=ServiceId("api"), name="api", v4="10.9.0.101", v6="")
    network = msgspec.structs.replace(network, services=(second, *network.services))
    reconciler.submit(msgspec.structs.replace(update, networks=(network,)))
    reconciler.barrier().result()
    replace_a_with_b(reconciler)
    assert testbed.connect("c0", "10.9.0.101") == ["b"]


def test_load_balancing_works_beside_a_tasks_own_firewall_rules_and_leaves_them_unchanged(testbed: OverlayTestbed) -> None:
    reconciler = a_node(testbed, 1)
    testbed.serve("b", "0.0.0.0")
    own = "table inet own { chain out { type filter hook output priority raw; tcp dport 81 reject with tcp reset; }; }"
    testbed.inside("c0", "nft", own)
    reconciler.observations()
    replace_a_with_b(reconciler)
    assert testbed.connect("c0", VIP) == ["b"]
    assert "tcp dport 81" in testbed.inside("c0", "nft", "list", "table", "inet", "own")
    assert reconciler.repairs == 0


def test_restarted_daemon_moves_an_existing_udp_flow_to_a_new_backend(testbed: OverlayTestbed) -> None:
    first = a_node(testbed, 1)
    for name in SERVERS:
        testbed.run(name, UDP_SERVER, name)
    client = testbed.run("c0", UDP_CLIENT, VIP, wait=False)
    print("ask", file=client.stdin, flush=True)
    assert client.stdout.readline() == "a\n"
    first.close()
    second = testbed.reconciler()
    second.submit(a_service(VIP, **SERVERS))
    second.open([(member, f"/proc/{testbed.tasks[id].pid}/ns/net") for id, member in first._members.items()])
    second.barrier().result()
    replace_a_with_b(second)
    print("ask", file=client.stdin, flush=True)
    assert client.stdout.readline() == "b\n"

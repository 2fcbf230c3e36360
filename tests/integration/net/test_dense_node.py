"""Load balancing on a node with many tasks on one network: a change updates only the tasks that use its virtual IP."""

from __future__ import annotations

from collections import Counter

import msgspec
import pytest

from stackd.base.ids import ServiceId, TaskId
from stackd.net.kernel.packet_queue import queue_expression
from stackd.net.overlay import balancer
from stackd.net.overlay.reconciler import OverlayReconciler
from stackd.net.overlay.task_rules import TaskRules
from tests.support.hosts.overlay_testbed import UDP_CLIENT, UDP_SERVER, OverlayTestbed, a_service, until

pytestmark = pytest.mark.needs("root", "net")

VIP, VIP6 = "10.9.0.100", "fd00:9::100"
SERVERS = {"a": "10.9.0.2", "b": "10.9.0.3"}
A, B = TaskId("a"), TaskId("b")

PEER_SERVER = """
import socket
server = socket.create_server(("", 80))
print("listens", flush=True)
while True:
    client, (address, _) = server.accept()
    client.sendall(address.encode())
    client.close()
"""


@pytest.fixture(autouse=True)
def _no_catching_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the tasks' rules outdated until they are used, once a network has more than the two servers."""
    if not queue_expression():
        pytest.skip("this kernel has no netfilter queues")
    monkeypatch.setattr(balancer, "EAGER_TASKS", len(SERVERS))
    monkeypatch.setattr(balancer, "CATCH_UP_SECONDS", 600.0)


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


@pytest.mark.parametrize("clients", [2, 20])
def test_change_of_load_balancer_backends_takes_the_same_number_of_nftables_transactions_with_any_number_of_idle_tasks(
    testbed: OverlayTestbed, monkeypatch: pytest.MonkeyPatch, clients: int
) -> None:
    reconciler = a_node(testbed, clients)
    testbed.serve("a", "0.0.0.0")
    assert testbed.connect("c0", VIP) == ["a"]
    changes, change = Counter[TaskRules](), TaskRules._change
    monkeypatch.setattr(TaskRules, "_change", lambda rules, *states: changes.update([rules]) or change(rules, *states))
    replace_a_with_b(reconciler)
    assert list(changes.values()) == [2]  # only the task that has used the virtual IP
    assert (backends_of(testbed, "c0"), backends_of(testbed, "c1")) == ({"b"}, {"a"})


def test_tasks_get_every_change_until_their_network_is_crowded_and_then_reach_current_backends(testbed: OverlayTestbed) -> None:
    reconciler = a_node(testbed, 0)
    testbed.serve("b", "0.0.0.0")
    assert backends_of(testbed, "a") == {"a"}
    reconciler.attach(*testbed.member("c0", front="10.9.0.10"))
    replace_a_with_b(reconciler)
    assert backends_of(testbed, "a") == {"a"}
    assert testbed.connect("a", VIP) == ["b"]


@pytest.mark.parametrize(("vip", "listen"), [(VIP, "0.0.0.0"), (VIP6, "::")])
def test_first_connection_of_a_task_with_outdated_load_balancing_rules_reaches_a_current_backend(
    testbed: OverlayTestbed, vip: str, listen: str
) -> None:
    reconciler = a_node(testbed, 1)
    for name in SERVERS:
        testbed.serve(name, listen)
    replace_a_with_b(reconciler)
    assert backends_of(testbed, "c0") == {"a"}
    assert testbed.connect("c0", vip, 3) == ["b"] * 3


def test_server_sees_the_address_of_a_client_whose_first_packet_was_queued_for_a_rule_update(testbed: OverlayTestbed) -> None:
    a_node(testbed, 1)
    testbed.run("a", PEER_SERVER)
    assert testbed.connect("c0", VIP) == ["10.9.0.10"]


def test_udp_client_whose_first_datagram_was_queued_for_a_rule_update_follows_later_backend_changes(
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


def test_load_balancing_rules_of_idle_tasks_are_updated_in_the_background(
    testbed: OverlayTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(balancer, "CATCH_UP_SECONDS", 0.01)
    replace_a_with_b(a_node(testbed, 2))
    until(lambda: backends_of(testbed, "c0") == backends_of(testbed, "c1") == {"b"}, "the idle tasks have the new backend")


def test_stopped_daemon_leaves_up_to_date_load_balancing_rules_and_no_queued_packets(testbed: OverlayTestbed) -> None:
    reconciler = a_node(testbed, 1)
    testbed.serve("b", "0.0.0.0")
    replace_a_with_b(reconciler)
    reconciler.close()
    assert testbed.connect("c0", VIP) == ["b"]


def test_packet_queueing_rules_are_restored_after_another_program_has_flushed_a_tasks_nftables_rules(
    testbed: OverlayTestbed,
) -> None:
    reconciler = a_node(testbed, 1)
    testbed.serve("b", "0.0.0.0")
    testbed.inside("c0", "nft", "flush", "ruleset")
    reconciler.observations()
    assert reconciler.repairs == 1
    replace_a_with_b(reconciler)
    assert testbed.connect("c0", VIP) == ["b"]


def test_every_task_gets_every_load_balancing_change_on_a_kernel_without_nfqueue(
    testbed: OverlayTestbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(balancer, "queue_expression", lambda: b"")
    replace_a_with_b(a_node(testbed, 2))
    assert backends_of(testbed, "c0") == backends_of(testbed, "c1") == {"b"}


def test_packet_queueing_works_beside_a_tasks_own_firewall_rules_and_leaves_them_unchanged(testbed: OverlayTestbed) -> None:
    reconciler = a_node(testbed, 1)
    testbed.serve("b", "0.0.0.0")
    own = "table inet own { chain out { type filter hook output priority raw; tcp dport 81 reject with tcp reset; }; }"
    testbed.inside("c0", "nft", own)
    reconciler.observations()
    replace_a_with_b(reconciler)
    assert testbed.connect("c0", VIP) == ["b"]
    assert "tcp dport 81" in testbed.inside("c0", "nft", "list", "table", "inet", "own")
    assert reconciler.repairs == 0


def test_restarted_daemon_queues_packets_again_and_moves_an_existing_udp_flow_to_a_new_backend(testbed: OverlayTestbed) -> None:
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
    assert backends_of(testbed, "c0") == {"a"}
    print("ask", file=client.stdin, flush=True)
    assert client.stdout.readline() == "b\n"

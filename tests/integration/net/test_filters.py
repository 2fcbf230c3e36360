"""The packet filters that close a node to its neighbours. Network namespaces act as hosts."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from contextlib import closing
from ipaddress import IPv4Network
from pathlib import Path

import pytest

from stackd.engine.state.values.tunnel_stage import TUNNEL_ADDRESSES, TunnelStage
from stackd.net.constants import MIRROR_PORTS
from stackd.net.kernel import namespaces
from stackd.net.kernel.filter_table import NO_FILTER, Filter, FilterTable
from stackd.net.kernel.forwarding import Forwarding
from stackd.net.overlay import host_filter
from stackd.net.ports import rules as ports
from stackd.net.routing_mesh import members
from stackd.net.routing_mesh import rules as mesh
from stackd.net.routing_mesh.desired_state import HostWeight, MeshPort
from tests.support.hosts.namespaces import Host, network_of_hosts

pytestmark = pytest.mark.needs("root", "net")

TASK, TASK6 = "10.9.0.2", "fd09::2"


@pytest.fixture
def hosts() -> Iterator[list[Host]]:
    """Provide a node, a neighbour with routes through it, and a host that is moved behind the node's interface `inner`."""
    with network_of_hosts(3) as network:
        node, neighbour, task = network.hosts
        task.run("ip", "link", "delete", "eth0")
        node.run("ip", "link", "add", "inner", "type", "veth", "peer", "name", "eth0", "netns", task.namespace)
        for host, script in (
            (node, "ip a add 10.9.0.1/24 dev inner; ip a add fd09::1/64 dev inner nodad; ip link set inner up"),
            (node, "ip a add fd08::1/64 dev eth0 nodad; sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1"),
            (task, f"ip a add {TASK}/24 dev eth0; ip a add {TASK6}/64 dev eth0 nodad; ip link set eth0 up"),
            (task, "ip route add default via 10.9.0.1"),
            (neighbour, f"ip a add fd08::2/64 dev eth0 nodad; ip route add default via {node.address}"),
            (neighbour, "ip -6 route add default via fd08::1"),
        ):
            host.run("sh", "-ec", script)
        yield network.hosts


def on[T](host: Host, action: Callable[[], T]) -> T:
    return namespaces.inside(f"/run/netns/{host.namespace}", action)


def arrives(source: Host, target: Host, address: str, port: int, payload: bytes = b"x", wait: float = 5) -> bool:
    """Send a datagram to `address`, and return True if `target` receives it."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with (
        on(source, lambda: socket.socket(family, socket.SOCK_DGRAM)) as client,
        on(target, lambda: socket.socket(family, socket.SOCK_DGRAM)) as server,
    ):
        server.bind(("", port))
        server.settimeout(wait)
        client.sendto(payload, (address, port))
        try:
            return server.recv(99) == payload
        except TimeoutError:
            return False


def is_dropped(source: Host, target: Host, address: str, port: int, payload: bytes = b"x") -> bool:
    return not arrives(source, target, address, port, payload, wait=0.2)


def load(host: Host, wanted: Filter) -> None:
    with closing(FilterTable("inet tested")) as table:
        on(host, lambda: table.load(wanted))


def test_bridge_firewall_lets_other_hosts_reach_a_task_only_on_its_published_ports(hosts: list[Host]) -> None:
    node, neighbour, task = hosts
    published = ports.render_port("inner", ports.HostPort("udp", 53), [ports.PortTarget(TASK, 53)])
    node.run("nft", ports.render_table("inner", IPv4Network("10.9.0.0/24")) + published)
    assert arrives(neighbour, task, node.address, 53)
    assert arrives(task, neighbour, neighbour.address, 53)
    assert is_dropped(neighbour, task, TASK, 53)


@pytest.mark.parametrize("address", [TASK, TASK6])
def test_host_firewall_drops_packets_that_another_host_routes_to_a_container_address(hosts: list[Host], address: str) -> None:
    node, neighbour, task = hosts
    assert arrives(neighbour, task, address, 53)
    load(node, host_filter.build_filter("sdwg0", (), (TASK, TASK6), ("inner",)))
    assert is_dropped(neighbour, task, address, 54)
    assert arrives(node, task, address, 54)


def test_host_firewall_accepts_vxlan_packets_of_an_encrypted_network_only_through_wireguard(hosts: list[Host]) -> None:
    node, neighbour, behind_tunnel = hosts
    encrypted, plain = (bytes([8, 0, 0, 0]) + vni.to_bytes(3) + bytes(1) for vni in (4096, 4097))
    load(node, host_filter.build_filter("inner", (4096,), (), ()))
    assert arrives(neighbour, node, "fd08::1", 2377, plain)
    assert arrives(behind_tunnel, node, "fd09::1", 2377, encrypted)
    assert is_dropped(neighbour, node, "fd08::1", 2377, encrypted)
    assert is_dropped(neighbour, node, node.address, 2377, encrypted)


def test_vxlan_firewall_accepts_only_current_cluster_nodes_and_is_restored_after_external_changes(hosts: list[Host]) -> None:
    node, neighbour, _ = hosts
    with closing(FilterTable(members.TABLE)) as table:
        on(node, lambda: table.load(members.build_filter([node.address])))
        node.run("nft", "flush", "ruleset")
        assert [on(node, table.repair), on(node, table.repair)] == [True, False]
        assert is_dropped(neighbour, node, node.address, 2377)
        assert arrives(neighbour, node, node.address, 4789)
        on(node, lambda: table.load(members.build_filter([node.address, neighbour.address])))
        assert arrives(neighbour, node, node.address, 2377)
        assert is_dropped(neighbour, node, "fd08::1", 2377)
        on(node, lambda: table.load(NO_FILTER))
        assert node.run("nft", "list", "tables") == ""


def test_table_that_is_deleted_between_the_check_and_the_change_is_loaded_again(hosts: list[Host], monkeypatch) -> None:
    node, neighbour, _ = hosts

    def deleted_after_the_check() -> bool:
        node.run("nft", "flush", "ruleset")
        return False

    with closing(FilterTable(members.TABLE)) as table:
        on(node, lambda: table.load(members.build_filter([node.address, neighbour.address])))
        monkeypatch.setattr(table, "_has_drifted", deleted_after_the_check)
        on(node, lambda: table.load(members.build_filter([node.address])))
        assert is_dropped(neighbour, node, node.address, 2377)


def test_traffic_from_the_routing_mesh_tunnel_reaches_only_published_ports(hosts: list[Host]) -> None:
    node, neighbour, peer = hosts
    node.run("sh", "-ec", f"ip link set inner down; ip link set inner name {mesh.DEVICE} up")
    port = MeshPort(protocol="udp", number=53, service="dns", shares=(HostWeight(host="10.9.0.1", tasks=1),))
    node.run("nft", mesh.render_table((TASK,), [port], "10.9.0.1", has_zones=False))
    assert arrives(peer, node, "10.9.0.1", 53)
    assert is_dropped(peer, node, "10.9.0.1", 54)
    assert is_dropped(peer, neighbour, neighbour.address, 53)


def test_ip_forwarding_is_limited_to_stackd_interfaces_unless_the_host_is_already_a_router(
    hosts: list[Host], tmp_path: Path
) -> None:
    node, neighbour, other = hosts
    node.run("sh", "-ec", "sysctl -w net.ipv4.ip_forward=0; ip link add own type bridge")
    with closing(Forwarding()) as forwarding:
        node.run("ip", "link", "set", "inner", "alias", f"stackd {tmp_path}")
        on(node, forwarding.sync)
        assert arrives(neighbour, other, TASK, 53)
        node.run("sh", "-ec", f"ip link set inner alias lan; ip link set own alias 'stackd {tmp_path}'")
        node.run("sysctl", "-w", "net.ipv4.conf.inner.forwarding=0")
        on(node, forwarding.sync)
        assert is_dropped(neighbour, other, TASK, 53)
        node.run("ip", "link", "add", "late", "type", "bridge")
        on(node, forwarding.sync)
        node.run("ip", "link", "delete", "late")
        on(node, forwarding.sync)
        node.run("sysctl", "-w", "net.ipv4.ip_forward=1")
        on(node, forwarding.sync)
        assert arrives(neighbour, other, TASK, 53)
        node.run("sysctl", "-w", "net.ipv4.ip_forward=0")
        on(node, forwarding.sync)
        node.run("ip", "link", "delete", "own")
        on(node, forwarding.sync)
    assert node.run("sysctl", "-n", "net.ipv4.conf.eth0.forwarding") == "0\n"
    assert "stackd" not in node.run("nft", "list", "tables")


def connects(source: Host, target: Host, address: str, port: int, wait: float) -> bool:
    with on(source, socket.socket) as client, on(target, socket.socket) as server:
        server.bind(("", port))
        server.listen()
        client.settimeout(wait)
        return client.connect_ex((address, port)) == 0


def test_ports_of_mirrors_are_closed_to_other_hosts_and_to_the_processes_of_nodes(hosts: list[Host]) -> None:
    node, neighbour, peer = hosts
    own, other = str(TUNNEL_ADDRESSES[1]), str(TUNNEL_ADDRESSES[2])
    node.run("ip", "address", "add", f"{own}/16", "dev", "inner")
    peer.run("ip", "address", "add", f"{other}/16", "dev", "eth0")
    paths = [(neighbour, node, own), (node, node, own), (node, peer, other), (peer, node, own)]
    assert all(connects(*path, MIRROR_PORTS[0], wait=5) for path in paths)

    load(node, host_filter.build_filter("inner", (), (), (), TunnelStage.ON))
    assert not any(connects(*path, MIRROR_PORTS[1], wait=0.2) for path in paths)
    assert all(connects(*path, MIRROR_PORTS.stop, wait=5) for path in paths)
    assert connects(neighbour, node, node.address, MIRROR_PORTS[2], wait=5)

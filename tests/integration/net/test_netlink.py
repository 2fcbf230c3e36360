"""The netlink adapter against the kernel, in a new network namespace, checked with `ip` and `nft`."""

from __future__ import annotations

import asyncio
import platform
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from ipaddress import IPv4Address, IPv4Network, ip_interface
from pathlib import Path

import pytest

from stackd.net.kernel import conntrack, masquerade, namespaces, sock_diag
from stackd.net.kernel.conntrack import Flow, delete_flows
from stackd.net.kernel.host_interfaces import HostInterfaces
from stackd.net.kernel.link_cache import LinkCache
from stackd.net.kernel.netlink import Link, Netlink, NetlinkSocket
from stackd.net.kernel.nftables import OwnedTable
from stackd.net.kernel.vxlan import VxlanEntries, VxlanNetlink

pytestmark = pytest.mark.needs("root", "net")

MAC = b"\x02\x42\0\0\0\1"


@pytest.fixture
def namespace(tmp_path: Path) -> Iterator[str]:
    namespaces.make(tmp_path / "net")
    yield str(tmp_path / "net")
    namespaces.remove(tmp_path / "net")


def run(namespace: str, command: str) -> str:
    return subprocess.check_output(["nsenter", f"--net={namespace}", *command.split()], text=True)


def test_netlink_socket_keeps_its_namespace_in_other_threads_and_in_an_event_loop(namespace: str) -> None:
    with Netlink.inside(namespace) as netlink, ThreadPoolExecutor(1) as pool:
        index = pool.submit(netlink.add_bridge, "probe", MAC).result()

        async def set_alias() -> None:
            netlink.set_alias(index, "stackd /srv/dätä")

        asyncio.run(set_alias())
        assert Link(index, "probe", alias="stackd /srv/dätä") in netlink.links()
        assert "02:42:00:00:00:01" in run(namespace, "ip link show probe")
        with pytest.raises(FileExistsError):
            netlink.add_bridge("probe", MAC)
        assert (netlink.delete("probe"), netlink.delete("probe"), netlink.has("probe")) == (True, False, False)


def test_listeners_of_both_families_are_read_with_one_request(namespace: str, monkeypatch: pytest.MonkeyPatch) -> None:
    requests = []
    dump = NetlinkSocket.dump

    def counting_dump(netlink: NetlinkSocket, request: bytes) -> list[bytes]:
        requests.append(request)
        return dump(netlink, request)

    monkeypatch.setattr(NetlinkSocket, "dump", counting_dump)
    run(namespace, "ip link set lo up")
    with (
        namespaces.inside(namespace, lambda: socket.create_server(("127.0.0.1", 80))),
        namespaces.inside(namespace, lambda: socket.create_server(("::", 81), family=socket.AF_INET6)),
        namespaces.inside(namespace, lambda: socket.create_connection(("127.0.0.1", 80))),
    ):
        found = sock_diag.listening_sockets(namespace)

    assert {(str(address), port) for address, port in found} == {("127.0.0.1", 80), ("::", 81)}
    assert len(requests) == 1


def add_bridge_with_ports(namespace: str) -> None:
    run(namespace, "ip link add stackd0 up type bridge")
    run(namespace, "ip address add 10.9.0.1/24 dev stackd0")
    run(namespace, "ip link add port0 up master stackd0 type veth peer name port1")
    run(namespace, "ip link set port1 up master stackd0")


def test_check_of_the_host_reads_no_port_of_a_task(namespace: str) -> None:
    if tuple(map(int, re.findall(r"\d+", platform.release())[:2])) < (5, 16):
        pytest.skip("the kernel is older than 5.16")
    before = namespaces.inside(namespace, HostInterfaces.read)
    add_bridge_with_ports(namespace)

    host = namespaces.inside(namespace, HostInterfaces.read)

    assert host.task_bridges == ("stackd0",)
    assert len(host.links) == len(before.links) + 1


def test_check_of_the_host_reads_a_port_that_has_a_route(namespace: str) -> None:
    add_bridge_with_ports(namespace)
    run(namespace, "ip address add 10.8.0.1/24 dev port0")

    assert [link.name for link in namespaces.inside(namespace, HostInterfaces.read).uplinks] == ["port0"]


def test_check_of_the_host_reads_all_interfaces_from_an_old_kernel(namespace: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Netlink, "links_without_master", lambda _netlink: [])

    assert namespaces.inside(namespace, HostInterfaces.read).has("lo")


def test_netlink_adds_routes_to_the_main_table(namespace: str) -> None:
    with Netlink.inside(namespace) as netlink:
        index = netlink.add_bridge("probe", MAC)
        netlink.set_up(index)
        for address in map(ip_interface, ("10.9.0.2/24", "fd00:9::2/64")):
            netlink.add_address(index, address)
            run(namespace, f"ip route delete {address.network}")
            netlink.add_subnet_route(index, address)
            assert (index, address.network) in netlink.subnets()
        netlink.add_default_route(index, IPv4Address("10.9.0.1"))
    assert "default via 10.9.0.1 dev probe" in run(namespace, "ip route")


@pytest.mark.parametrize("host", ["192.0.2.1", "2001:db8::1"])
def test_vxlan_entries_are_read_back_as_written(namespace: str, host: str) -> None:
    entries = VxlanEntries({MAC: host}, {"10.9.0.3": MAC, "fd00:9::3": MAC})
    with VxlanNetlink.inside(namespace) as netlink, open(namespace) as file:
        netlink.add_tunnel("vxlan0", 4096, 2377, file.fileno(), mtu=1400, is_v6=":" in host)
        index = netlink.index("vxlan0")
        assert netlink.update_entries(index, VxlanEntries(), entries) == 3
        assert netlink.entries(index) == entries
        for _ in range(2):  # deleting a missing entry is no error
            netlink.update_entries(index, entries, VxlanEntries())
        assert netlink.entries(index) == VxlanEntries()


def test_masquerade_over_netlink_creates_the_expected_nftables_rule(namespace: str) -> None:
    assert namespaces.inside(namespace, masquerade.is_supported)
    namespaces.inside(namespace, lambda: masquerade.load("stackd0", IPv4Network("10.213.0.0/20")))
    assert 'ip saddr 10.213.0.0/20 oifname != "stackd0" masquerade' in run(namespace, "nft list ruleset")
    namespaces.inside(namespace, lambda: masquerade.drop("stackd0"))
    assert run(namespace, "nft list ruleset") == ""


def test_nftables_table_is_replaced_as_a_whole_and_deleted_by_an_empty_ruleset(namespace: str) -> None:
    table = OwnedTable("inet owned")
    namespaces.inside(namespace, lambda: [table.replace(f"table inet owned {{ chain {name} {{ }}; }}") for name in ("a", "b")])
    assert run(namespace, "nft list ruleset").split() == ["table", "inet", "owned", "{", "chain", "b", "{", "}", "}"]
    namespaces.inside(namespace, lambda: table.replace(""))
    assert run(namespace, "nft list ruleset") == ""


def test_conntrack_cleanup_deletes_only_the_selected_udp_entries(namespace: str) -> None:
    run(namespace, "ip link set lo up")
    run(namespace, "nft table ip t { chain c { type filter hook output priority 0 ; ct state new accept ; } ; }")
    with namespaces.inside(namespace, lambda: socket.socket(type=socket.SOCK_DGRAM)) as client:
        for port in (7, 9):
            client.sendto(b"", ("127.0.0.1", port))

    def delete() -> int:
        return delete_flows(lambda flow: flow == Flow("127.0.0.1", 9, "127.0.0.1", "127.0.0.1"))

    assert [namespaces.inside(namespace, delete) for _ in range(2)] == [1, 0]


@pytest.mark.parametrize(
    ("is_busy", "kernel_filters", "scans", "entries"),
    [(False, True, 1, 3), (True, True, 3, 2), (True, False, 3, 6)],
    ids=["few-entries", "busy", "busy-on-old-kernel"],
)
@pytest.mark.parametrize(("family", "address"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")])
def test_conntrack_cleanup_offers_only_udp_and_unanswered_tcp_entries(
    namespace, family, address, is_busy, kernel_filters, scans, entries, monkeypatch
):
    if is_busy:
        monkeypatch.setattr(conntrack, "_FEW_ENTRIES", 2)
    if not kernel_filters:
        monkeypatch.setattr(conntrack, "_ONLY_UDP", b"")
        monkeypatch.setattr(conntrack, "_ONLY_UNANSWERED", b"")
    dumps = []
    dump = NetlinkSocket.dump

    def recorded_dump(netlink, request):
        dumps.append(dump(netlink, request))
        return dumps[-1]

    monkeypatch.setattr(NetlinkSocket, "dump", recorded_dump)
    run(namespace, "ip link set lo up")
    run(namespace, "nft table inet t { chain c { type filter hook input priority 0 ; ct state new tcp dport 9 drop ; } ; }")
    offered = []

    def connect_and_clean():
        with (
            socket.create_server((address, 7), family=family),
            socket.create_connection((address, 7)),
            socket.socket(family) as stuck,
            socket.socket(family, socket.SOCK_DGRAM) as client,
            socket.socket(family, socket.SOCK_DGRAM) as server,
        ):
            server.bind((address, 53))
            client.sendto(b"?", (address, 53))
            server.sendto(*server.recvfrom(1))
            client.recv(1)
            stuck.setblocking(False)
            stuck.connect_ex((address, 9))
            return delete_flows(offered.append, is_stuck=offered.append)

    assert namespaces.inside(namespace, connect_and_clean) == 0
    assert sorted(offered) == [Flow(address, port, address, address) for port in (9, 53)]
    assert len(dumps) == scans
    assert sum(map(len, dumps)) == entries


def test_pyroute2_is_imported_on_first_use_and_decodes_addresses_after_pysyncobj(namespace: str) -> None:
    """Importing pysyncobj replaces `socket.inet_ntop` with a version that only works on Windows."""
    program = """
import socket, sys, pysyncobj, stackd.net.routing_mesh.reconciler
from stackd.net.kernel.sock_diag import open_ports
assert "pyroute2" not in sys.modules
with socket.create_server(("", 8080)):
    print(*open_ports("/proc/self/ns/net"))
"""
    assert subprocess.check_output(["nsenter", f"--net={namespace}", sys.executable, "-c", program], text=True) == "8080\n"


@pytest.mark.parametrize(
    "change",
    ["link set lo down", "address del 10.9.0.1/24 dev lo", "route del 10.8.0.0/24", "route add fd08::/64 dev lo"],
)
def test_link_cache_reads_again_after_a_change_and_not_at_rest(namespace: str, change: str) -> None:
    for setup in ("link set lo up", "address add 10.9.0.1/24 dev lo", "route add 10.8.0.0/24 dev lo"):
        run(namespace, f"ip {setup}")
    with closing(LinkCache(object, namespace)) as cache:
        readings = [cache.get() for _ in range(100)]
        assert len(set(readings)) < 20  # the kernel may still be setting up IPv6
        run(namespace, f"ip {change}")
        assert cache.get() not in readings


def test_link_cache_is_current_after_more_changes_than_its_socket_holds(namespace: str) -> None:
    with Netlink.inside(namespace) as netlink, closing(LinkCache(lambda: netlink.links()[0].mtu, namespace)) as cache:
        assert cache.get() == cache.get()
        for first in (2000, 3000):
            for mtu in range(first, first + 100):
                netlink.set_mtu(1, mtu)
            assert [cache.get() for _ in range(3)] == [first + 99] * 3

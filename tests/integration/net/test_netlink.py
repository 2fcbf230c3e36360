"""The netlink adapter against the kernel, in a new network namespace, checked with `ip` and `nft`."""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from ipaddress import IPv4Address, IPv4Network, ip_interface
from pathlib import Path

import pytest

from stackd.net.kernel import masquerade, namespaces
from stackd.net.kernel.conntrack import UdpFlow, delete_flows
from stackd.net.kernel.netlink import Link, Netlink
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
        return delete_flows(lambda flow: flow == UdpFlow("127.0.0.1", 9, "127.0.0.1", "127.0.0.1"))

    assert [namespaces.inside(namespace, delete) for _ in range(2)] == [1, 0]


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

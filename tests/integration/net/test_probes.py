"""Probes find a blocked path between hosts, with its direction. Network namespaces act as hosts."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from stackd.net.overlay.wireguard_config import tunnel_address
from stackd.net.probes.paths import ProbePeers
from stackd.net.probes.prober import Prober
from stackd.net.routing_mesh.routes import MeshRoutes
from tests.support.hosts.namespaces import Host, network_of_hosts
from tests.support.hosts.node import poll_until

pytestmark = pytest.mark.needs("root", "net")


@pytest.fixture
def probers() -> Iterator[dict[Host, Prober]]:
    """Provide two hosts that probe each other. Their tunnel addresses are on the LAN, in place of WireGuard."""
    with network_of_hosts(2) as network, ExitStack() as stack:
        found = {}
        for host, other in (network.hosts, network.hosts[::-1]):
            host.run("ip", "address", "add", f"{tunnel_address(host.address)}/64", "dev", "eth0", "nodad")
            host.call(lambda host=host, other=other: add_mesh(host, other))
            found[host] = stack.enter_context(closing(Prober(lambda: None, round_seconds=0.03)))
            host.call(found[host].start)
            found[host].set_peers(ProbePeers(here=host.address, hosts=(other.address,)))
        yield found


def add_mesh(host: Host, other: Host) -> None:
    with MeshRoutes() as routes:
        routes.add_device(host.address, 1450, "stackd /data")
        routes.sync({other.address: other.address})


def repair_mesh(host: Host) -> bool:
    with MeshRoutes() as routes:
        return routes.repair_device(host.address, 1450)


def test_connectivity_probes_report_blocked_traffic_at_the_receiving_node_until_it_is_allowed_again(
    probers: dict[Host, Prober],
) -> None:
    sender, receiver = probers

    def expect(*blocked: str) -> None:
        paths = ("encrypted", "mesh", "overlay")
        wanted = [dict.fromkeys(paths, ()), {path: (sender.address,) if path in blocked else () for path in paths}]

        def reports() -> list[dict]:
            return [{one.path: one.silent for one in prober.reports} for prober in probers.values()]

        poll_until(lambda: reports() == wanted, f"blocked: {blocked}", 30, lambda: str(reports()))

    expect()
    receiver.run("nft", "add rule inet cut input meta nfproto ipv4 udp dport 2377 drop")
    expect("overlay", "mesh")
    receiver.run("nft", "flush chain inet cut input; add rule inet cut input meta nfproto ipv6 udp dport 2377 drop")
    expect("encrypted")
    receiver.run("nft", "flush chain inet cut input")
    receiver.run("ip", "link", "set", "stackd-mesh", "address", "9e:11:22:33:44:55")
    expect("mesh")
    assert [receiver.call(lambda: repair_mesh(receiver)) for _ in range(2)] == [True, False]
    expect()


def test_connectivity_probes_stop_when_their_network_device_is_gone(probers: dict[Host, Prober]) -> None:
    host, prober = next(iter(probers.items()))
    poll_until(lambda: len(prober.reports) == 3, "all paths are probed", 30, str)
    host.run("ip", "link", "delete", "stackd-mesh")
    poll_until(lambda: [one.path for one in prober.reports] == ["encrypted", "overlay"], "the mesh isn't probed", 30, str)


def test_path_that_loses_large_packets_and_pings_is_narrow_until_the_setting_fits(probers: dict[Host, Prober]) -> None:
    sender, receiver = probers

    def expect(wanted: dict[str, list[int]]) -> None:
        def found() -> dict[str, list[int]]:
            reports = probers[receiver].reports
            return {report.path: [narrow.passing_bytes for narrow in report.narrow] for report in reports if not report.silent}

        poll_until(lambda: found() == wanted, f"the passing sizes are {wanted}", 30, lambda: str(found()))

    expect({"encrypted": [], "mesh": [], "overlay": []})
    receiver.run("nft", "add rule inet cut input meta l4proto icmp drop; add rule inet cut input meta length > 1400 drop")
    # WireGuard's 80 bytes are left free in the encrypted probes, but this test has no WireGuard to add them.
    expect({"encrypted": [1480], "mesh": [], "overlay": [1400]})
    probers[sender].set_peers(ProbePeers(here=sender.address, hosts=(receiver.address,), path_mtu=1400))
    expect({"encrypted": [], "mesh": [], "overlay": []})

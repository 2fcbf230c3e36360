"""stackd's rules beside the real iptables, nftables, ufw and firewalld. Network namespaces act as hosts."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from ipaddress import IPv4Network
from pathlib import Path

import pytest

from stackd.engine.state.values import NodeWarning
from stackd.engine.state.values.tunnel_stage import TUNNEL_ADDRESSES
from stackd.net.constants import MIRROR_PORTS, TUNNEL_NETWORK
from stackd.net.firewall.commands import Firewall, open_port
from stackd.net.firewall.reconciler import FirewallReconciler
from stackd.net.kernel.host_interfaces import HostInterfaces
from stackd.net.ports import rules as ports
from tests.support.hosts.firewalls import Ufw, firewalld_on, private_bus
from tests.support.hosts.namespaces import network_of_hosts

pytestmark = pytest.mark.needs("root", "net")

TASK = "10.9.0.2"

NFTABLES_CONF = """
flush ruleset
table inet filter {
    chain input {
        type filter hook input priority filter; policy drop
        ct state vmap { established : accept, related : accept, invalid : drop }
        iif lo accept
        meta l4proto { icmp, ipv6-icmp } accept
    }
    chain forward {
        type filter hook forward priority filter; policy drop
        ct state established,related accept
    }
}
"""


class Site:
    """A node with one task behind its bridge and a peer behind its WireGuard device, and a client on the node's LAN.

    Veth pairs with the right names stand in for the bridge and the WireGuard device.
    """

    def __init__(self, hosts) -> None:
        self.node, self.client, self.task = hosts
        self.reconciler = FirewallReconciler()
        self.task.run("ip", "link", "delete", "eth0")
        self.node.run("nft", "flush", "ruleset")
        self.node.run(
            "sh",
            "-ec",
            f"""ip link add stackd0 type veth peer name eth0 netns {self.task.namespace}
            ip link set stackd0 alias 'stackd /data' up; ip address add 10.9.0.1/24 dev stackd0; sysctl -w net.ipv4.ip_forward=1
            ip link add sdwg0 type veth peer name wg netns {self.task.namespace}
            ip link set sdwg0 up; ip address add {TUNNEL_NETWORK[1]}/64 dev sdwg0 nodad
            ip address add {TUNNEL_ADDRESSES[1]}/16 dev sdwg0""",
        )
        self.task.run(
            "sh",
            "-ec",
            f"""ip address add {TASK}/24 dev eth0; ip link set eth0 up; ip route add default via 10.9.0.1
            ip link set wg up; ip address add {TUNNEL_NETWORK[2]}/64 dev wg nodad
            ip address add {TUNNEL_ADDRESSES[2]}/16 dev wg""",
        )
        self.client.run("ip", "route", "add", "default", "via", self.node.address)
        self.load_nat()

    def load_nat(self) -> None:
        """Publish the task's port 80 as 8080, without the filter of stackd's own table."""
        published = ports.render_port("stackd0", ports.HostPort("tcp", 8080), [ports.PortTarget(TASK, 80)])
        table = ports.render_table("stackd0", IPv4Network("10.9.0.0/24"))
        self.node.run("nft", f"{table}{published}flush chain ip stackd0 forward")

    def sync(self, *, uses_docker: bool = False) -> list[NodeWarning]:
        host = self.node.call(HostInterfaces.read)
        self.node.call(lambda: self.reconciler.sync(host, uses_docker=uses_docker))
        assert not self.node.call(lambda: self.reconciler.sync(host, uses_docker=uses_docker)), "a second pass changes nothing"
        return list(self.reconciler.ruleset.warnings(host, uses_docker=uses_docker))

    def passes(self, path: str, wait: float = 10) -> bool:
        """Return True if a TCP connection, or for the tunnel a datagram, gets through on a path."""
        source, target, address, port, target_port = {
            "outbound": (self.task, self.client, self.client.address, 80, 80),
            "published": (self.client, self.task, self.node.address, 8080, 80),
            "unpublished": (self.client, self.task, TASK, 80, 80),
            "host": (self.task, self.node, self.node.address, 81, 81),
            "lan": (self.client, self.node, self.node.address, 2377, 2377),
            "tunnel": (self.task, self.node, str(TUNNEL_NETWORK[1]), 2377, 2377),
            "ipv4 tunnel": (self.task, self.node, str(TUNNEL_ADDRESSES[1]), 2377, 2377),
            "mirror": (self.task, self.node, str(TUNNEL_ADDRESSES[1]), MIRROR_PORTS[-1], MIRROR_PORTS[-1]),
        }[path]
        family = socket.AF_INET6 if path == "tunnel" else socket.AF_INET
        kind = socket.SOCK_DGRAM if port == 2377 else socket.SOCK_STREAM
        with (
            source.call(lambda: socket.socket(family, kind)) as client,
            target.call(lambda: socket.socket(family, kind)) as server,
        ):
            server.bind(("", target_port))
            client.settimeout(wait)
            server.settimeout(wait)
            try:
                if kind == socket.SOCK_STREAM:
                    server.listen()
                    return client.connect_ex((address, port)) == 0
                client.sendto(b"x", (address, port))
                return server.recv(9) == b"x"
            except TimeoutError:
                return False

    def blocks(self, path: str) -> bool:
        return not self.passes(path, wait=0.1)

    def assert_works(self) -> None:
        assert self.sync() == []
        assert all(map(self.passes, ("outbound", "published", "tunnel", "ipv4 tunnel", "mirror")))
        assert self.blocks("unpublished")


@pytest.fixture
def site() -> Iterator[Site]:
    with network_of_hosts(3) as network:
        yield Site(network.hosts)


def command_of(warning: NodeWarning) -> str:
    return warning.hint.split("`")[1]


@pytest.mark.parametrize("iptables", ["iptables-nft", "iptables-legacy"])
def test_accept_rules_stay_behind_the_administrators_iptables_rules(site: Site, iptables: str) -> None:
    def shell(commands: str) -> str:
        return site.node.run("sh", "-ec", commands.replace("iptables", iptables))

    shell("iptables -P FORWARD DROP; iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER-USER")
    site.assert_works()
    assert "-A" not in shell("iptables -S DOCKER-USER")

    for chain in ("DOCKER-USER", "FORWARD"):
        shell(f"iptables -A {chain} -s {site.client.address} -j DROP")
        assert site.sync() == []
        assert site.blocks("published")
        shell(f"iptables -F {chain}")
        site.assert_works()

    shell("iptables -A FORWARD -j REJECT")
    (warning,) = site.sync()
    assert warning.cause == "the iptables chain FORWARD drops the packets that are forwarded through stackd0"
    shell(command_of(warning))
    assert site.sync() == []
    assert site.passes("outbound")

    shell("iptables -F FORWARD; iptables -P FORWARD DROP")
    site.sync()
    site.node.run("ip", "link", "delete", "stackd0")
    site.sync()
    assert "stackd" not in shell("iptables -S")


def test_accept_rules_are_appended_to_native_nftables_chains_after_each_reload(site: Site) -> None:
    for _ in range(2):
        site.node.run("nft", NFTABLES_CONF)
        site.load_nat()
        assert site.blocks("outbound")
        site.assert_works()
    firewall = site.reconciler.ruleset.firewall
    assert firewall == Firewall("nftables", "inet filter input")
    assert site.blocks("host")
    assert site.blocks("lan")
    site.node.run("sh", "-ec", open_port(firewall, site.client.address, 2377, "udp"))
    assert site.passes("lan")

    site.node.run("nft", f"add rule inet filter forward ip saddr {site.client.address} drop")
    assert site.sync() == []
    assert site.blocks("published")

    site.node.run("nft", "add rule inet filter forward counter reject")
    (warning,) = site.sync()
    site.node.run("sh", "-ec", command_of(warning))
    assert site.sync() == []
    assert site.passes("outbound")


@pytest.mark.parametrize("match", ["oifname stackd0", "ct status dnat"])
def test_nftables_chain_that_admits_only_some_clients_is_not_opened_to_all(site: Site, match: str) -> None:
    site.node.run("nft", f"{NFTABLES_CONF}add rule inet filter forward {match} ip saddr 198.51.100.0/24 accept")
    site.load_nat()
    assert site.sync() == []
    assert site.blocks("published")
    assert site.passes("outbound")


def test_firewall_rule_from_the_documentation_restricts_a_published_port_before_nat(site: Site, tmp_path: Path) -> None:
    page = (Path(__file__).parents[3] / "docs/operations/firewalls.md").read_text()
    rules = next(block for block in page.split("```") if "table inet published_ports {" in block).replace("5432", "8080")
    for allowed, is_open in (("198.51.100.0/24", False), (site.client.address, True)):
        (tmp_path / "rules.nft").write_text(rules.replace("198.51.100.0/24", allowed))
        site.node.run("nft", "-f", str(tmp_path / "rules.nft"))
        assert site.passes("published") if is_open else site.blocks("published")
        assert site.passes("outbound")


@pytest.mark.needs("ufw")
def test_tasks_work_with_ufw_enabled_and_its_route_rules_still_apply(site: Site, tmp_path: Path) -> None:
    ufw = Ufw(site.node, tmp_path)
    site.sync()
    ufw.shell("ufw --force enable")
    site.assert_works()
    firewall = site.reconciler.ruleset.firewall
    assert firewall == Firewall("ufw")
    assert site.blocks("lan")

    ufw.shell(f"{open_port(firewall, site.client.address, '2377-2378', 'udp')}; ufw route deny from {site.client.address}")
    assert site.sync() == []
    assert site.passes("lan")
    assert site.blocks("published")


@pytest.mark.long
@pytest.mark.needs("ufw")
def test_ufw_that_rejects_routed_packets_is_reported_with_the_command_that_helps(site: Site, tmp_path: Path) -> None:
    ufw = Ufw(site.node, tmp_path)
    ufw.shell("ufw --force enable; ufw reload")
    site.assert_works()
    ufw.shell("ufw default reject routed")
    (warning,) = site.sync()
    ufw.shell(command_of(warning))
    assert site.sync() == []
    assert site.passes("outbound")
    assert site.passes("published")
    ufw.shell("ufw disable")
    site.sync()
    assert site.reconciler.ruleset.firewall == Firewall()
    assert "stackd:" not in site.node.run("iptables", "-S")


@pytest.mark.long
@pytest.mark.needs("firewalld")
def test_tasks_work_beside_firewalld_and_after_its_reload(site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with private_bus(tmp_path) as bus:
        monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", bus)
        with firewalld_on(site.node, tmp_path):
            assert site.blocks("outbound")
            assert site.sync() == []
            assert all(map(site.passes, ("outbound", "published", "tunnel", "ipv4 tunnel")))
            assert site.blocks("host")
            assert site.blocks("lan")

            firewall = site.reconciler.ruleset.firewall
            assert firewall == Firewall("firewalld")
            site.node.run("sh", "-ec", open_port(firewall, site.client.address, "2377-2378", "udp"))  # this reloads
            assert site.sync() == []
            assert all(map(site.passes, ("outbound", "published", "tunnel", "ipv4 tunnel", "lan")))

            site.node.run("firewall-cmd", "--zone=work", "--change-interface=eth0")
            (warning,) = site.sync()
            site.node.run("sh", "-ec", command_of(warning))
            assert site.sync() == []
            assert site.passes("outbound")


@pytest.mark.long
@pytest.mark.needs("firewalld")
def test_docker_tasks_get_out_through_a_firewalld_that_started_after_docker(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.node.run("sh", "-ec", "ip link set stackd0 down; ip link set stackd0 name docker0 alias bridge up")
    with private_bus(tmp_path) as bus:
        monkeypatch.setenv("DBUS_SYSTEM_BUS_ADDRESS", bus)
        with firewalld_on(site.node, tmp_path):
            assert site.sync(uses_docker=False) == []
            assert site.blocks("outbound")
            assert site.sync(uses_docker=True) == []
            assert site.passes("outbound")
            assert site.blocks("host")

            site.node.run("firewall-cmd", "--zone=work", "--change-interface=eth0")
            (warning,) = site.sync(uses_docker=True)
            assert command_of(warning) == "systemctl restart docker", "Docker doesn't start with its bridge in another zone"

"""A cluster of both executors beside ufw, through a flush of the ruleset, and without nftables."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.firewalls import Ufw
from tests.support.hosts.namespaces import Host, network_of_hosts
from tests.support.images.rootfs import busybox_archive

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net"), pytest.mark.timeout(500)]

SERVICE = """
  {name}:
    image: sample/busybox
    command: [busybox, sh, -c, "mkdir -p /tmp/www; echo {name} > /tmp/www/index.html; exec busybox httpd -f -p 80 -h /tmp/www"]
    x-stackd: {{executor: auto}}
    stop_grace_period: 1s
    networks: [secret]
    ports: ["{port}:80"]
    deploy: {{replicas: {replicas}, placement: {{constraints: [node.hostname=={node}]}}}}
"""


def deploy(manager: ClusterNode, *nodes: ClusterNode, replicas: int = 1, options: str = "{}") -> None:
    """Deploy a web server `on_NODE` on each node. They publish the ports from 8081 on."""
    services = (
        SERVICE.format(name=f"on_{node.name}", node=node.name, port=port, replicas=replicas)
        for port, node in enumerate(nodes, 8081)
    )
    file = manager.write("site.yaml", f"networks: {{secret: {{driver_opts: {options}}}}}\nservices:{''.join(services)}")
    done = manager.cli("apply", "-f", file, "--yes", seconds=120)
    assert done.code == 0, done.out + done.err


def fetch(client: Host, node: ClusterNode, port: int) -> str:
    try:
        return client.run("curl", "-s", "--noproxy", "*", "-m", "2", f"http://{node.host_of.address}:{port}/").strip()
    except subprocess.CalledProcessError:
        return ""


def in_task(manager: ClusterNode, node: ClusterNode, *command: str) -> str:
    return manager.cli("exec", f"site_on_{node.name}", "busybox", *command).out.strip()


def problems(manager: ClusterNode) -> dict[str, str]:
    return {one.what: one.next for one in manager.status().problems if one.kind == "network"}


def doctor(node: ClusterNode) -> str:
    command = [*node.where, *node.program, "doctor", "--data-dir", str(node.data)]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


@pytest.fixture
def mixed() -> Iterator[tuple[Cluster, Host]]:
    """Provide a manager with the process executor, a worker with Docker, and a client. The hosts have an MTU of 1400."""
    with network_of_hosts(3) as network:
        client = network.hosts.pop()
        for host in network.hosts:
            host.run("ip", "link", "set", "eth0", "mtu", "1400")
        with (
            private_dockerd(namespace=network.hosts[1].namespace, hostname="node2", firewall=True) as engine,
            cluster_of(2, engines=[None, engine], network=network) as cluster,
        ):
            engine.import_image("sample/busybox", busybox_archive())
            cluster.form(managers=1)
            yield cluster, client


@pytest.mark.needs("docker", "ufw", "wireguard")
def test_cluster_reports_blocked_ports_and_works_with_ufw_and_after_an_nftables_flush(
    mixed: tuple[Cluster, Host], tmp_path: Path
) -> None:
    cluster, client = mixed
    one, two = cluster.nodes

    def works() -> bool:
        published = [fetch(client, node, port) for node in (one, two) for port in (8081, 8082)]
        return [*published, in_task(one, one, "timeout", "2", "busybox", "wget", "-qO-", "on_node2")] == [
            *["on_node1", "on_node2"] * 2,
            "on_node2",
        ]

    deploy(one, one, two, options='{encrypted: ""}')
    cluster.eventually(works, "all paths work")
    assert ["mtu 1400" in in_task(one, node, "ip", "link", "show", "eth0") for node in (one, two)] == [True, True]
    cluster.eventually(lambda: all(len(node.probed) == 3 for node in one.nodes().values()), "all paths are probed")
    assert problems(one) == {}

    firewalls = [Ufw(node.host_of, tmp_path / node.name) for node in (one, two)]
    firewalls[0].shell("ufw allow 2377:2379/tcp; ufw allow 2377:2378/udp; ufw --force enable")
    firewalls[1].shell("ufw --force enable")
    found = cluster.eventually(lambda: problems(one), "the closed port is reported")
    assert list(found) == ["node2 receives nothing from node1 on 2377/udp"]
    assert "ufw is active, but published ports bypass it" in doctor(two)
    assert f"node2 receives nothing from {one.host_of.address} on 2377/udp" in doctor(two)

    firewalls[1].shell(next(iter(found.values())).split("`")[1])
    cluster.eventually(lambda: works() and not problems(one), "the suggested command opens the path")
    assert "packets arrive through overlay networks (2 nodes), encrypted networks (2 nodes), the routing mesh" in doctor(one)

    two.host_of.run("iptables", "-I", "INPUT", "-p", "udp", "--dport", "2378", "-j", "DROP")
    expected = "node2 receives nothing from node1 on 2378/udp"
    cluster.eventually(lambda: expected in problems(one), "the blocked WireGuard port is reported")

    for node in (one, two):
        node.host_of.run("nft", "flush", "ruleset")
    lost = ["node node2: its containers cannot reach other machines"]
    cluster.eventually(lambda: list(problems(one)) == lost and works(), "only Docker's own rules stay away")
    assert "stackd-docker-" in two.host_of.run("nft", "list", "tables")


def start_without_nftables(node: ClusterNode) -> Callable[[], object]:
    """Start a daemon that can't see libnftables and nft, and return the function that installs them for it."""
    libraries = Path("/usr/lib").glob("*/libnftables.so.1")
    hidden = [str(path.resolve()) for path in (*libraries, Path("/usr/sbin/nft"))]
    hide = "".join(f"mount --bind /dev/null {path}; " for path in hidden)
    node.program = ("unshare", "--mount", "sh", "-ec", f'{hide}exec "$@"', "sh", *(program := node.program))
    node.start_soon()
    node.program = program
    node.wait_started()
    return lambda: subprocess.run(["nsenter", f"--mount=/proc/{node.pid}/ns/mnt", "umount", *hidden], check=True)


@pytest.mark.parametrize(
    "mode", ["userspace relay", pytest.param("Docker's networks", marks=pytest.mark.needs("docker"))], ids=["process", "docker"]
)
def test_node_regains_full_networking_without_a_restart_once_nftables_is_installed(mode: str) -> None:
    with ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(2))
        client, engine = network.hosts.pop(), None
        if "Docker" in mode:
            engine = stack.enter_context(private_dockerd(namespace=network.hosts[0].namespace, hostname="node1", firewall=True))
            engine.import_image("sample/busybox", busybox_archive())
        (node,) = stack.enter_context(cluster_of(1, engines=[engine], network=network, started=False)).nodes
        install = start_without_nftables(node)
        node.init()
        deploy(node, node, replicas=1 if engine else 2)
        ((what, fix),) = node.eventually(lambda: problems(node), "the mode is reported").items()
        assert "install nftables" in fix
        assert all(mode in text for text in (what, node.cli("node", "ls").out, doctor(node)))

        install()
        node.eventually(lambda: not problems(node), "the node uses nftables")
        node.eventually(lambda: not engine or "eth1" in in_task(node, node, "ip", "link"), "the container joins its network")
        assert fetch(client, node, 8081) == "on_node1"
        assert node.cli("service", "update", "--force", "site_on_node1", seconds=120).code == 0
        assert "tcp . 8081" in node.host_of.run("nft", "list", "ruleset")
        assert fetch(client, node, 8081) == "on_node1"
        assert in_task(node, node, "wget", "-qO-", "on_node1") == "on_node1"

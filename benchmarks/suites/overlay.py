"""Benchmark of overlay networks and the routing mesh: `make bench NAME=overlay`. Needs root and nftables, and takes two
minutes.

requests_failed             failures among 20,000 requests during updates, each on a new connection to a published port,
                            another node or a virtual IP; the server exits immediately on SIGTERM
propagate_p99_ms            time from storing a change until all three nodes route by it, while a service is scaled up
                            and down; `loaded_ms` is the same during the requests above
overlay_throughput_ratio    throughput between tasks on two nodes, relative to the same VXLAN configured with `ip`
remote_1000_ms              time for a node to program routes to 1,000 new remote tasks

Hosts are network namespaces.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.suites.network import FRONT, address, namespace
from benchmarks.support.figures import figure, ratio
from stackd.api.control.service import SCALE, ScaleRequest
from stackd.base.ids import NodeId, ServiceId, TaskId
from stackd.engine.state.values import Attachment
from stackd.net.desired_state import DesiredNetwork, NetworkMember, NetworkService, NodeNetworks
from stackd.net.overlay.member import OverlayMember
from stackd.net.overlay.plan import veths_of
from stackd.net.overlay.reconciler import OverlayReconciler
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.cross_node_load import LoadClients, deploy, inside, process_in
from tests.support.hosts.namespaces import Host

REQUESTS = 20_000
CLIENTS = 8
"""Number of concurrent HTTP clients at each location that the benchmark sends requests from."""

DEADLINE_SECONDS = 120
CHANGES = 150
CHANGE_SECONDS = 0.2
"""Pause between scale operations, long enough for a task to start or stop."""

ROUNDS = 4
SECONDS = 1.5
METRICS = "127.0.0.1:9323"

SINK = """
import socket, sys, time
server = socket.create_server(("", 5001))
print("listens", flush=True)
client, _ = server.accept()
buffer, total, began = bytearray(1 << 20), 0, time.perf_counter()
while number := client.recv_into(buffer):
    total += number
print(total * 8 / (time.perf_counter() - began) / 1e9)
"""

SOURCE = """
import socket, sys, time
client, block, until = socket.create_connection((sys.argv[1], 5001)), bytes(1 << 18), time.perf_counter() + float(sys.argv[2])
while time.perf_counter() < until:
    client.sendall(block)
"""


def measure_updates(cluster: Cluster) -> None:
    """Count failed requests while the service is updated repeatedly under load."""
    deploy(cluster[0], "0", "stop-first")
    load, updates, answered = LoadClients(cluster, CLIENTS), 0, 0
    began = time.monotonic()
    try:
        while time.monotonic() - began < DEADLINE_SECONDS and answered < REQUESTS:
            updates += 1
            deploy(cluster[0], str(updates), ("start-first", "stop-first")[updates % 2])
            answered = load.answered()
    finally:
        found = load.end()
    faults = [fault for _, errors in found for fault in errors]
    figure(
        "requests_failed",
        len(faults),
        "requests",
        answered=sum(one for one, _ in found),
        updates=updates,
        first=str(faults[:1]),
    )


def propagation_p99_ms(node: ClusterNode) -> float:
    """Return the 99th percentile of the time that the leader's recent network changes took to reach every node's kernel, in
    ms.
    """
    script = f"import urllib.request as r; print(r.urlopen('http://{METRICS}/metrics').read().decode())"
    lines = node.host_of.run(sys.executable, "-c", script).splitlines()
    seconds = next(line.split()[-1] for line in lines if line.startswith('stackd_networks_settle_seconds{quantile="0.99"'))
    return float(seconds) * 1e3


def measure_propagation(cluster: Cluster) -> None:
    """Measure how fast network changes propagate. The leader is restarted first, to reset its latency metric."""
    leader, loaded = cluster[0], propagation_p99_ms(cluster[0])
    leader.kill()
    leader.start()
    cluster.until_ready(managers=1)
    for number in range(CHANGES):
        with leader.client() as client:
            client.call(SCALE, ScaleRequest(name="many_web", replicas=4 + number % 2))
        time.sleep(CHANGE_SECONDS)
    figure("propagate_p99_ms", propagation_p99_ms(leader), "ms", loaded_ms=loaded)


def throughput(sink: Sequence[str], source: Sequence[str], target: str) -> float:
    """Return the TCP throughput between two namespaces, in Gbit/s. `sink` and `source` are command prefixes that enter them."""
    with subprocess.Popen([*sink, sys.executable, "-c", SINK], stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        server.stdout.readline()
        subprocess.run([*source, sys.executable, "-c", SOURCE, target, str(SECONDS)], check=True)
        return float(server.stdout.readline())


@contextlib.contextmanager
def manual_vxlan(hosts: Sequence[Host]) -> Iterator[list[tuple[str, ...]]]:
    """Connect two namespaces (10.99.0.1 and 10.99.0.2) with `ip`, using the same VXLAN and bridge devices as stackd."""
    names = [f"{host.namespace}-hand" for host in hosts]
    bridges = [f"{host.namespace}-br" for host in hosts]
    macs = ["02:42:0a:63:00:01", "02:42:0a:63:00:02"]
    try:
        for number, (host, name, bridge) in enumerate(zip(hosts, names, bridges, strict=True)):
            other = 1 - number
            for command in (
                f"ip netns add {name}",
                f"ip netns add {bridge}",
                f"ip -n {host.namespace} link add vx type vxlan id 99 dstport 4789 nolearning proxy",
                f"ip -n {host.namespace} link set vx netns {bridge}",
                f"ip -n {bridge} link add name sw0 type bridge",
                f"ip -n {bridge} link add p0 mtu 1450 type veth peer name eth0 address {macs[number]} mtu 1450 netns {name}",
                f"ip -n {bridge} link set vx mtu 1450 master sw0 up",
                f"ip -n {bridge} link set p0 master sw0 up",
                f"ip -n {bridge} link set sw0 up",
                f"ip -n {name} address add 10.99.0.{number + 1}/24 dev eth0",
                f"ip -n {name} link set eth0 up",
                f"bridge -n {bridge} fdb replace {macs[other]} dst {hosts[other].address} dev vx self permanent",
                f"ip -n {bridge} neigh replace 10.99.0.{other + 1} lladdr {macs[other]} dev vx nud permanent",
            ):
                subprocess.run(command.split(), check=True)
        yield [("nsenter", f"--net=/run/netns/{name}") for name in names]
    finally:
        for name in (*names, *bridges):
            subprocess.run(["ip", "netns", "delete", name], check=False)


def measure_throughput(cluster: Cluster) -> None:
    nodes = cluster.nodes[:2]
    tasks = [("nsenter", "--target", process_in(node, "many_client"), "--net") for node in nodes]
    target = inside(nodes[0], "many_client", "ip", "-4", "-o", "address", "show", "dev", "eth1").split()[3].partition("/")[0]
    ours, theirs = [], []
    with manual_vxlan([node.host_of for node in nodes]) as manual:
        for _ in range(ROUNDS):
            ours.append(throughput(tasks[0], tasks[1], target))
            theirs.append(throughput(manual[0], manual[1], "10.99.0.1"))
    ratio("overlay_throughput_ratio", statistics.median(ours), statistics.median(theirs))


def measure_remote() -> None:
    """Measure how long a node with one local task takes to program routes to 1,000 remote tasks."""
    members = tuple(
        NetworkMember(task_id=TaskId(f"t{one}"), node_id=NodeId("n"), slot=one, v4=address(one), host=f"192.0.2.{one % 9 + 1}")
        for one in range(1, 1_001)
    )
    web = NetworkService(id=ServiceId("web"), name="shop_web", stack="shop", v4=address(5_000), members=members)
    with tempfile.TemporaryDirectory() as directory, namespace() as file:
        networks = OverlayReconciler(Path(directory))
        networks.open([])
        plugs = veths_of("sdbench", [Attachment(network=FRONT, v4=f"{address(0)}/16")])
        networks.attach(OverlayMember(TaskId("t0"), "sdbench", plugs, "", lambda: True), file)
        try:
            began = time.perf_counter()
            network = DesiredNetwork(id=FRONT, name="front", services=(web,), vni=(1 << 24) - 2)
            networks.submit(NodeNetworks(generation=1, complete=True, networks=(network,)))
            networks.barrier().result()
            figure("remote_1000_ms", (time.perf_counter() - began) * 1e3, "ms")
            assert not networks.differences()
        finally:
            networks.detach(TaskId("t0"))
            networks.close()


PARTS = ("remote", "updates", "propagate", "throughput")


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="make bench NAME=overlay", description=__doc__)
    parser.add_argument("--part", choices=PARTS, action="append", help="run only this part (repeatable)")
    parts = parser.parse_args(arguments).part or PARTS
    if parts == ["remote"]:
        os.unshare(
            os.CLONE_NEWNET
        )  # nodes probe their peers, and these peers are fictitious: keep the probes in an empty namespace
        measure_remote()
        return 0
    if "remote" in parts:
        subprocess.run([sys.executable, "-m", "benchmarks.run", "overlay", "--part", "remote"], check=True)
    with cluster_of(3, started=False) as cluster:
        for node in cluster.nodes:
            node.options = ("--metrics-addr", METRICS)
        cluster.start()
        cluster.form(managers=1)
        if "updates" in parts:
            measure_updates(cluster)
        else:
            deploy(cluster[0], "0", "stop-first")
        if "propagate" in parts:
            measure_propagation(cluster)
        if "throughput" in parts:
            measure_throughput(cluster)
    return 0

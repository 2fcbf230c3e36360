"""Benchmark of a cluster that encrypts all traffic: `make bench NAME=encryption`. Needs root, nftables and WireGuard, and takes
a minute.

encrypted_throughput_ratio    TCP throughput between tasks on two nodes, relative to that between the two hosts through a
                              WireGuard tunnel that was set up by hand

Hosts are network namespaces. Both tunnels use the kernel's WireGuard if it has one, and otherwise wireguard-go.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.suites.overlay import throughput
from benchmarks.support.figures import ratio
from stackd.net.kernel.programs import run_program
from tests.support.hosts.cluster import ClusterNode, cluster_of
from tests.support.hosts.cross_node_load import IMAGE, inside, process_in
from tests.support.hosts.namespaces import Host

ROUNDS = 15
PORT = 51820

STACK = f"""
name: bench
x-stackd: {{executor: auto}}
services:
  idle:
    image: {IMAGE}
    command: [sleep, "1000"]
    deploy: {{mode: global}}
"""


@contextlib.contextmanager
def manual_wireguard(hosts: Sequence[Host], directory: Path) -> Iterator[str]:
    """Connect two hosts (10.99.0.1 and 10.99.0.2) as WireGuard's quick start does. Provide the name of the implementation."""
    keys = [run_program("wg", "genkey") for _ in hosts]
    implementation = "kernel"
    with contextlib.ExitStack() as stack:
        for number, host in enumerate(hosts):
            other = 1 - number
            device = f"wg{host.namespace}"  # the sockets of wireguard-go are in a directory that all hosts share
            try:
                host.run("ip", "link", "add", device, "type", "wireguard")
            except subprocess.CalledProcessError:
                implementation = "wireguard-go"
                # Like stackd's, it gets a session of its own, by which the kernel may share out the CPU.
                start = f"WG_I_PREFER_BUGGY_USERSPACE_TO_POLISHED_KMOD=1 setsid --wait wireguard-go {device}"
                host.run("sh", "-c", f"{start} >/dev/null 2>&1")
            stack.callback(host.run, "ip", "link", "delete", device)
            file = directory / device
            file.touch(mode=0o600)
            file.write_text(keys[number])
            peer = run_program("wg", "pubkey", stdin=keys[other]).strip()
            host.run("wg", "set", device, "listen-port", str(PORT), "private-key", str(file))
            host.run(
                "wg", "set", device, "peer", peer, "endpoint", f"{hosts[other].address}:{PORT}", "allowed-ips", "10.99.0.0/24"
            )
            host.run("ip", "address", "add", f"10.99.0.{number + 1}/24", "dev", device)
            host.run("ip", "link", "set", device, "up")
        yield implementation


def run(node: ClusterNode, *command: str) -> None:
    done = node.cli(*command, seconds=120)
    assert done.code == 0, f"{done.err}\n{node.report()}"


def main(arguments: Sequence[str]) -> int:
    argparse.ArgumentParser(prog="make bench NAME=encryption", description=__doc__).parse_args(arguments)
    with cluster_of(2) as cluster:
        cluster.form(managers=1)
        manager = cluster[0]
        run(manager, "cluster", "update", "--encrypt-traffic")
        run(manager, "apply", "-f", str(manager.write("bench.yaml", STACK)))
        hosts = [node.host_of for node in cluster.nodes]
        tasks = [("nsenter", "--target", process_in(node, "bench_idle"), "--net") for node in cluster.nodes]
        listing = inside(manager, "bench_idle", "ip", "-4", "-o", "address", "show", "dev", "eth1")
        target = listing.split()[3].partition("/")[0]
        ours = []
        theirs = []
        with manual_wireguard(hosts, manager.home) as implementation:
            for _ in range(ROUNDS):
                ours.append(throughput(tasks[0], tasks[1], target))
                theirs.append(throughput(hosts[0].enter, hosts[1].enter, "10.99.0.1"))
    ratio("encrypted_throughput_ratio", statistics.median(ours), statistics.median(theirs), implementation=implementation)
    return 0

"""Flood each port of a test manager with 10,000 idle connections: `make attack`. Needs root, because hosts are network
namespaces.

The test opens as many of the connections as it can in ten seconds. Half of them start a TLS handshake and then stall. During
the flood, a connected worker must stay ready, a new node must be able to join, and the manager's memory must stay bounded.
Exits with 1 otherwise.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence

from benchmarks.suites.agents import resident_megabytes
from benchmarks.support.figures import figure
from stackd.base.errors import StackdError
from stackd.engine.state.values import Role
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.namespaces import Host

PORTS = (2377, 2378, 2379)
MAX_GROWTH_MEGABYTES = 400.0
"""Maximum growth of the manager's memory: the connection limit of the node port times the cost of one idle connection."""
WATCH_SECONDS = 15.0
JOIN_SECONDS = 30.0
_HELLO = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"

_ATTACKER = """
import socket, sys, time
held, (address, port, number) = [], sys.argv[1:4]
until = time.monotonic() + 10
for place in range(int(number)):
    if time.monotonic() > until:
        break
    try:
        held.append(socket.create_connection((address, int(port)), timeout=1))
        if place % 2:
            held[-1].sendall(bytes.fromhex(sys.argv[4]))
    except OSError:
        pass
print(len(held), flush=True)
sys.stdin.read()
"""


@contextlib.contextmanager
def attackers(host: Host, address: str, number: int) -> Iterator[None]:
    """Start one process per port, which opens idle connections and holds them for the duration of the block."""
    command = [*host.enter, sys.executable, "-c", _ATTACKER, address]
    processes = [
        subprocess.Popen(
            [*command, str(port), str(number), _HELLO.hex()], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        for port in PORTS
    ]
    try:
        for port, process in zip(PORTS, processes, strict=True):
            assert process.stdout is not None
            figure("connections_opened", int(process.stdout.readline()), "connections", port=port)
        yield
    finally:
        for process in processes:
            process.kill()
            process.communicate()


class ManagerMonitor:
    """Samples the manager's memory, its response time and the worker's state ten times a second during the flood."""

    def __init__(self, manager: ClusterNode, worker: ClusterNode) -> None:
        self._manager = manager
        self._worker = worker
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._sample)
        self.peak_megabytes = 0.0
        self.slowest_response_seconds = 0.0
        self.worker_lost = False
        self._thread.start()

    def _sample(self) -> None:
        while not self._stopped.wait(0.1):
            began = time.monotonic()
            try:
                self.worker_lost |= self._manager.nodes()[self._worker.name].state != "ready"
            except StackdError:
                self.worker_lost = True
            self.slowest_response_seconds = max(self.slowest_response_seconds, time.monotonic() - began)
            self.peak_megabytes = max(self.peak_megabytes, resident_megabytes(self._manager.pid))

    def close(self) -> None:
        self._stopped.set()
        self._thread.join()


def join_late(cluster: Cluster) -> float:
    """Join a new node during the flood, and return the seconds until it is ready."""
    began = time.monotonic()
    cluster[2].join(cluster.token(Role.WORKER), cluster[0].join_address)
    cluster.eventually(lambda: cluster[0].nodes()[cluster[2].name].state == "ready", "the new node is ready", JOIN_SECONDS)
    return time.monotonic() - began


def main(arguments: Sequence[str] = ()) -> int:
    """Run the flood test and print one JSON line per figure. Return 1 if the worker was lost or the manager grew too much."""
    parser = argparse.ArgumentParser(prog="attack", description=__doc__)
    parser.add_argument("--connections", type=int, default=10_000, help="number of connections to each port")
    number = parser.parse_args(arguments).connections
    with cluster_of(3) as cluster:
        manager, worker, _ = cluster.nodes
        manager.init()
        worker.join(cluster.token(Role.WORKER), manager.join_address)
        cluster.eventually(lambda: manager.nodes()[worker.name].state == "ready", "the worker is ready")
        before, watch = resident_megabytes(manager.pid), ManagerMonitor(manager, worker)
        try:
            with attackers(cluster.network.add_host(len(cluster.nodes)), manager.host_of.address, number):
                figure("join_under_attack_s", join_late(cluster), "s")
                time.sleep(WATCH_SECONDS)
        finally:
            watch.close()
        grown = watch.peak_megabytes - before
        figure("manager_grown_mb", grown, "MiB", before=before)
        figure("longest_answer_s", watch.slowest_response_seconds, "s")
        figure("worker_lost", watch.worker_lost, "bool")
        figure("descriptors_after", len(os.listdir(f"/proc/{manager.pid}/fd")), "descriptors")
    return int(grown > MAX_GROWTH_MEGABYTES or watch.worker_lost)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

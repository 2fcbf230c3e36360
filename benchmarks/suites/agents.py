"""Benchmark of 1,000 agents on one leader: `make bench NAME=agents`. Needs root, because hosts are network namespaces.

Three managers run as daemons. Real agents with simulated executors run in a few processes on a fourth host. Each agent has a
key, a certificate obtained by joining, and a gRPC session over TLS. The benchmark measures the time to join, the idle CPU and
memory use of the leader and a follower, and the time until all agents have reconnected after the leader gets SIGKILL.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from benchmarks.support.figures import figure
from stackd.engine.state.values import Role
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.namespaces import Host

PROCESSES = 4
IDLE_SECONDS = 20.0
TIMEOUT_SECONDS = 300.0
ROOT = Path(__file__).parents[2]


class AgentProcess:
    """A subprocess that runs many simulated agents and reports how many have a session with a manager."""

    def __init__(self, host: Host, token: str, address: str, name: str, number: int) -> None:
        command = [*host.enter, sys.executable, "-m", "benchmarks.support.simulated_agents", token, address, name, str(number)]
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, cwd=ROOT
        )
        self.connected = 0
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            self.connected = json.loads(line)["welcomed"]

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        self._reader.join()


@contextlib.contextmanager
def simulated_agents(cluster: Cluster, number: int) -> Iterator[list[AgentProcess]]:
    """Start `number` simulated agents on a separate host, and join them to the cluster."""
    host = cluster.network.add_host(len(cluster.nodes))
    token, address = cluster.token(Role.WORKER), cluster[0].join_address
    started = [AgentProcess(host, token, address, f"crowd{index}-", number // PROCESSES) for index in range(PROCESSES)]
    try:
        yield started
    finally:
        for process in started:
            process.close()


def seconds_until(condition: Callable[[], bool], what: str) -> float:
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > TIMEOUT_SECONDS:
            raise TimeoutError(f"timed out after {TIMEOUT_SECONDS:.0f} s waiting until {what}")
        time.sleep(0.02)
    return time.monotonic() - began


def measure_idle(leader: ClusterNode, follower: ClusterNode, number: int) -> None:
    before = [cpu_seconds(node.pid) for node in (leader, follower)]
    time.sleep(IDLE_SECONDS)
    for name, node, cpu_before in zip(("leader", "follower"), (leader, follower), before, strict=True):
        share = 100 * (cpu_seconds(node.pid) - cpu_before) / IDLE_SECONDS
        figure(f"{name}_idle_cpu_percent", share, "%", agents=number)
        figure(f"{name}_rss_mb", resident_megabytes(node.pid), "MiB", agents=number)


def cpu_seconds(pid: int) -> float:
    """Return the CPU time that the process has used, in seconds."""
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_megabytes(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20


def main(arguments: Sequence[str] = ()) -> int:
    """Run the agents benchmark and print one JSON line per figure."""
    parser = argparse.ArgumentParser(prog="agents", description=__doc__)
    parser.add_argument("--number", type=int, default=1000)
    number = parser.parse_args(arguments).number
    with cluster_of(3) as cluster:
        cluster.form(3)
        leader = cluster.leader()
        with simulated_agents(cluster, number) as started:

            def count_connected() -> int:
                return sum(process.connected for process in started)

            figure(
                "agents_joined_s",
                seconds_until(lambda: count_connected() == number, "all agents have joined"),
                "s",
                agents=number,
            )
            measure_idle(leader, next(node for node in cluster.nodes if node is not leader), number)
            leader.kill()
            seconds_until(lambda: count_connected() < number, "an agent has lost its session")
            figure(
                "reconnected_s",
                seconds_until(lambda: count_connected() == number, "all agents have reconnected"),
                "s",
                agents=number,
            )
            next_leader = cluster.leader()
            views = next_leader.nodes().values()
            figure("ready_after", sum(node.state == "ready" for node in views), "nodes")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

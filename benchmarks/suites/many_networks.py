"""Benchmark of 20 networks with 20 services each on three nodes: `make bench NAME=many-networks`.

wrong_answers           responses from the wrong service; on each network, one task per node connects to every service by
                        its short name, which the other networks also use
all_reachable_s         time from all tasks running until every response is correct
faults_found_by_doctor  network problems that `stackd doctor` reports afterwards, on all nodes

Needs root, nftables and busybox, and takes three minutes. Hosts are network namespaces.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from benchmarks.support.figures import figure
from stackd.agent.executor.task_dir import TaskDirectory
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of

NETWORKS = SERVICES = 20
DEPLOY_SECONDS, REACHABLE_TIMEOUT_SECONDS = 600, 60

CLIENT_SCRIPT = f"""
import socket
for number in range({SERVICES}):
    try:
        with socket.create_connection((f"s{{number}}", 80), timeout=5) as service:
            print(service.recv(99).decode().strip())
    except OSError as error:
        print(repr(error))
"""


def stack(name: str) -> str:
    """Return a stack whose services share its default network and respond with their own name."""
    services = {
        f"s{number}": {
            "image": "busybox",
            "command": ["busybox", "nc", "-ll", "-p", "80", "-e", "echo", f"{name}_s{number}"],
            "stop_grace_period": "0s",
        }
        for number in range(SERVICES)
    }
    return json.dumps({"name": name, "x-stackd": {"executor": "process"}, "services": services})


def client_pids(node: ClusterNode) -> dict[str, str]:
    """Return the PID of one task on the node for each stack that has tasks there."""
    records = [TaskDirectory(path).record() for path in (node.data / "process/tasks").iterdir()]
    return {record.stack: record.init.split()[0] for record in records if record is not None and record.init}


def collect_responses(cluster: Cluster) -> list[tuple[str, str]]:
    """Connect to every service from every node, and return pairs of actual and expected response."""

    def query(client: tuple[ClusterNode, str, str]) -> list[tuple[str, str]]:
        node, name, process = client
        enter = ("nsenter", "--target", process, "--net", "--mount")
        responses = node.host_of.run(*enter, "python3", "-c", CLIENT_SCRIPT).splitlines()
        return [(text, f"{name}_s{number}") for number, text in enumerate(responses)]

    clients = [(node, name, process) for node in cluster.nodes for name, process in client_pids(node).items()]
    with ThreadPoolExecutor(4) as pool:
        return [pair for found in pool.map(query, clients) for pair in found]


def network_problems(cluster: Cluster) -> list[str]:
    """Return the network problems that `stackd doctor` reports, for each node and for the whole cluster."""
    reports = [node.cli("doctor", "--data-dir", node.data, "-o", "json").json()["items"] for node in cluster.nodes]
    assert any(one["name"] == "all nodes" for one in reports[0])
    found = [one for checks in reports for one in checks if one["name"] in ("networks", "all nodes")]
    return [one["message"] for one in found if one["level"] != "ok"]


def main(arguments: Sequence[str]) -> int:
    with cluster_of(3) as cluster:
        cluster.form(managers=1)
        folder = cluster[0].home / "stacks"
        folder.mkdir()
        for number in range(NETWORKS):
            (folder / f"n{number}.yaml").write_text(stack(f"n{number}"))
        done = cluster[0].cli("apply", "-f", folder, "--resolve-image", "never", seconds=DEPLOY_SECONDS)
        if done.code:
            sys.exit(f"{done.err}\n{cluster.report()}")
        began = time.monotonic()
        while True:
            took, found = time.monotonic() - began, collect_responses(cluster)
            wrong = [pair for pair in found if pair[0] != pair[1]]
            if not wrong or took > REACHABLE_TIMEOUT_SECONDS:
                break
        figure("wrong_answers", len(wrong), "answers", asked=len(found), first=str(wrong[:1]))
        figure("all_reachable_s", took, "s")
        figure("faults_found_by_doctor", len(faults := network_problems(cluster)), "faults", first=str(faults[:1]))
    return 0

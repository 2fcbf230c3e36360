"""`make bench NAME=many-networks`: twenty networks of twenty services each, over three nodes; needs root, nftables and busybox,
and takes three minutes.

wrong_answers       on each network a task of each node asks for every service by its short name, which the other networks have
                    as well. An answer is right if it comes from the service of the own network
all_reachable_s     from the moment in which all tasks run until every answer is right
faults_found_by_doctor    in the networks of all nodes, afterwards

Network namespaces stand for hosts.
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
DEPLOY_SECONDS, PATIENCE_SECONDS = 600, 60

ASK = f"""
import socket
for number in range({SERVICES}):
    try:
        with socket.create_connection((f"s{{number}}", 80), timeout=5) as service:
            print(service.recv(99).decode().strip())
    except OSError as error:
        print(repr(error))
"""


def stack(name: str) -> str:
    """Services that answer with their name; they all join the stack's own network."""
    services = {
        f"s{number}": {
            "image": "busybox",
            "command": ["busybox", "nc", "-ll", "-p", "80", "-e", "echo", f"{name}_s{number}"],
            "stop_grace_period": "0s",
            "deploy": {"update_config": {"monitor": "0s"}},
        }
        for number in range(SERVICES)
    }
    return json.dumps({"name": name, "services": services})


def askers(node: ClusterNode) -> dict[str, str]:
    """The process of one task of the node for each stack that has any there."""
    records = [TaskDirectory(path).record() for path in (node.data / "process/tasks").iterdir()]
    return {record.stack: record.init.split()[0] for record in records if record is not None and record.init}


def answers(cluster: Cluster) -> list[tuple[str, str]]:
    """What was heard everywhere, beside what should have been."""

    def ask(place: tuple[ClusterNode, str, str]) -> list[tuple[str, str]]:
        node, name, process = place
        enter = ("nsenter", "--target", process, "--net", "--mount")
        heard = node.host_of.run(*enter, "python3", "-c", ASK).splitlines()
        return [(text, f"{name}_s{number}") for number, text in enumerate(heard)]

    places = [(node, name, process) for node in cluster.nodes for name, process in askers(node).items()]
    with ThreadPoolExecutor(4) as pool:
        return [pair for found in pool.map(ask, places) for pair in found]


def doctor(cluster: Cluster) -> list[str]:
    """What isn't as it is to be with the networks, on each node and as the manager sees all of them."""
    said = [node.cli("doctor", "--data-dir", node.data, "-o", "json").json()["items"] for node in cluster.nodes]
    assert any(one["name"] == "all nodes" for one in said[0])
    found = [one for several in said for one in several if one["name"] in ("networks", "all nodes")]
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
            took, found = time.monotonic() - began, answers(cluster)
            wrong = [pair for pair in found if pair[0] != pair[1]]
            if not wrong or took > PATIENCE_SECONDS:
                break
        figure("wrong_answers", len(wrong), "answers", asked=len(found), first=str(wrong[:1]))
        figure("all_reachable_s", took, "s")
        figure("faults_found_by_doctor", len(faults := doctor(cluster)), "faults", first=str(faults[:1]))
    return 0

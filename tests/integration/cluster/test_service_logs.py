"""`service logs` merges logs from all nodes on any manager. An unreachable node causes only a warning."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.support.builders.stack_files import workers
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of

pytestmark = pytest.mark.needs("root", "net")

JOB = "work_job"
MANAGERS = 3
MAX_EXTRA_DELAY_SECONDS = 9.0
"""Maximum extra delay that an unreachable node may add to the logs. After ten seconds the node is known to be down."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Start three managers and a worker, each running one task of the service."""
    with cluster_of(MANAGERS + 1) as cluster:
        cluster.form(MANAGERS)
        file = cluster[0].home / "stack.yaml"
        file.write_text(workers(replicas=MANAGERS + 1))
        done = cluster[0].cli("apply", "-f", file)
        assert done.code == 0, f"{done.err}\n{cluster.report()}"
        cluster.eventually(lambda: logs(cluster[0]) == (expected_lines(cluster), {}), "each task has logged a line")
        yield cluster


def logs(manager: ClusterNode, *options: str) -> tuple[dict[str, list[str]], dict[str, str]]:
    """Run `service logs`, and return the log lines and the warnings, both by node."""
    done = manager.cli("service", "logs", JOB, "-o", "json", *options)
    assert done.code == 0, f"{done.err}\n{manager.report()}"
    shown: list[dict[str, Any]] = [json.loads(line) for line in done.out.splitlines()]
    lines: dict[str, list[str]] = {}
    for one in shown:
        if not one["warning"]:
            lines.setdefault(one["node"], []).append(one["line"])
    return lines, {one["node"]: one["warning"] for one in shown if one["warning"]}


def expected_lines(cluster: Cluster) -> dict[str, list[str]]:
    return {node.name: ["release 1"] for node in cluster.nodes}


def logs_from_all_managers(cluster: Cluster) -> tuple[list[tuple[dict[str, list[str]], dict[str, str]]], float]:
    """Run `service logs` on all managers concurrently, and return the results and the elapsed time."""
    began = time.monotonic()
    with ThreadPoolExecutor() as pool:
        shown = list(pool.map(logs, cluster.nodes[:MANAGERS]))
    return shown, time.monotonic() - began


def test_service_logs_shows_lines_from_all_nodes_on_every_manager(cluster: Cluster) -> None:
    for manager in cluster.nodes[:MANAGERS]:
        assert logs(manager) == (expected_lines(cluster), {})


def test_service_logs_warns_about_an_unreachable_node_on_every_manager(cluster: Cluster) -> None:
    worker = cluster[MANAGERS]
    _, usual_seconds = logs_from_all_managers(cluster)
    cluster.network.disconnect(worker.host_of)
    try:
        shown, seconds = logs_from_all_managers(cluster)
        assert seconds - usual_seconds < MAX_EXTRA_DELAY_SECONDS
        for lines, warnings in shown:
            assert lines == {name: said for name, said in expected_lines(cluster).items() if name != worker.name}
            assert warnings.keys() == {worker.name}
    finally:
        cluster.network.reconnect(worker.host_of)


def test_service_logs_follow_streams_other_nodes_while_one_is_unreachable(cluster: Cluster) -> None:
    cluster.until_ready(MANAGERS)
    worker = cluster[MANAGERS]
    cluster.network.disconnect(worker.host_of)
    try:
        with cluster[1].cli_in_background("service", "logs", JOB, "--follow", "-o", "json") as following:
            assert following.stdout is not None
            awaited = {node.name for node in cluster.nodes[:MANAGERS]}
            while awaited:
                awaited.discard(json.loads(following.stdout.readline())["node"])
    finally:
        cluster.network.reconnect(worker.host_of)

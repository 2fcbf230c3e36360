"""What a commit costs in a large repository, and what many commits leave behind.

one_stack_changed_5000_over_500    from a commit that changes one stack until its revision has converged, with 5,000 stacks
                                   over 500 (`stack_folders`). Only the changed stack has a task.
rss_growth_after_5000_deploys_mb   the daemon's growth over 5,000 deployments that each replace a task, after 500 that fill the
                                   history. The data directory and the open descriptors are reported with it.
"""

from __future__ import annotations

import json
import os
import statistics
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from benchmarks.scale.stack_folders import stack_file, stack_folders
from benchmarks.suites.agents import cpu_seconds, resident_megabytes
from benchmarks.support.figures import figure, ratio
from stackd.api.control.service import APPLY, HISTORY, SYNC, ApplyRequest, HistoryRequest, SyncRequest
from stackd.api.control.sources import PUT_SOURCE, PutSourceRequest
from stackd.api.transport.client import Client
from stackd.base.time import DAY, Duration
from tests.support.builders.sources import Repository
from tests.support.builders.spec import load
from tests.support.hosts.cluster import ClusterNode, cluster_of

FEW, MANY = 500, 5000
ADDED_AT_ONCE = 500
"""Number of stacks that one commit adds. A commit's changes must fit one Raft entry."""
COMMITS = 9
WARM_UP, DEPLOYS = 500, 5000
TIMEOUT_SECONDS = 600.0
POLL_SECONDS = 0.005


class Footprint(NamedTuple):
    resident_mb: float
    data_mb: float
    descriptors: int


def _stack(version: int) -> str:
    service = {
        "image": "none",
        "command": ["sleep", "100000"],
        "environment": {"VERSION": str(version)},
        "network_mode": "none",
        "deploy": {"update_config": {"monitor": "1ns"}},
        "x-stackd": {"executor": "process"},
    }
    return json.dumps({"services": {"web": service}})


def _wait_converged(client: Client) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while (state := client.call(HISTORY, HistoryRequest(limit=1)).items[0].result) != "converged":
        if state != "rolling" or time.monotonic() > deadline:
            raise AssertionError(f"the revision has not converged: {state}")
        time.sleep(POLL_SECONDS)


def _commit_cost(stacks: int) -> tuple[float, float]:
    """Return the median seconds from a commit until it has converged, and the daemon's mean CPU seconds for it."""
    with tempfile.TemporaryDirectory(prefix="stackd-bench-") as directory, cluster_of(1) as cluster:
        cluster.form(managers=1)
        repository = Repository(Path(directory) / "ops")
        repository.commit({})
        with Client(cluster[0].host, timeout_seconds=TIMEOUT_SECONDS) as client:
            url = str(repository.path)
            client.call(
                PUT_SOURCE, PutSourceRequest(name="main", new=True, git=url, interval_ns=Duration(DAY), allowed=("host",))
            )
            for numbers in (range(stacks)[begin : begin + ADDED_AT_ONCE] for begin in range(0, stacks, ADDED_AT_ONCE)):
                repository.commit(stack_folders(numbers))
                client.call(SYNC, SyncRequest(source="main"))
                _wait_converged(client)
            costs = []
            for version in range(COMMITS + 1):
                repository.commit(stack_file(0, version, replicas=1))
                began, cpu = time.monotonic(), cpu_seconds(cluster[0].pid)
                client.call(SYNC, SyncRequest(source="main", only_news=True))
                _wait_converged(client)
                costs.append((time.monotonic() - began, cpu_seconds(cluster[0].pid) - cpu))
    return statistics.median(wall for wall, _ in costs[1:]), statistics.mean(cpu for _, cpu in costs[1:])


def measure_commit(scale: float) -> None:
    few, many = (max(2, round(size * scale)) for size in (FEW, MANY))
    (small, small_cpu), (large, large_cpu) = _commit_cost(few), _commit_cost(many)
    ratio(f"one_stack_changed_{many}_over_{few}", large, small, cpu_s=large_cpu, base_cpu_s=small_cpu)


def _footprint(node: ClusterNode) -> Footprint:
    size = sum(os.lstat(Path(folder, name)).st_blocks for folder, _, names in os.walk(node.data) for name in names) * 512
    return Footprint(resident_megabytes(node.pid), size / 2**20, len(os.listdir(f"/proc/{node.pid}/fd")))


def _deploy(node: ClusterNode, versions: range) -> Footprint:
    with node.client() as client:
        for version in versions:
            stack = load(_stack(version), name="shop").spec
            client.call(APPLY, ApplyRequest(stacks=(stack,), files=("stack.yaml",)))
            _wait_converged(client)
    time.sleep(2)  # for the removal of the last task
    return _footprint(node)


def measure_growth(scale: float) -> None:
    warm_up, deploys = (max(2, round(size * scale)) for size in (WARM_UP, DEPLOYS))
    with cluster_of(1) as cluster:
        cluster.form(managers=1)
        before = _deploy(cluster[0], range(warm_up))
        middle = _deploy(cluster[0], range(warm_up, warm_up + deploys // 2))
        after = _deploy(cluster[0], range(warm_up + deploys // 2, warm_up + deploys))
    for name, unit, field in (("rss", "_mb", 0), ("data_dir", "_mb", 1), ("descriptors", "", 2)):
        growth = after[field] - before[field]
        figure(f"{name}_growth_after_{deploys}_deploys{unit}", growth, unit[1:], before=before[field], halfway=middle[field])

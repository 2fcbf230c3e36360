"""Replacing a task costs the leader the same, however many nodes have nothing to do with it."""

from __future__ import annotations

import cProfile

from benchmarks.scale import large_cluster
from tests.support.simulator.loop import run


def network_calls_of_replacements(nodes: int, monkeypatch) -> int:
    """Return the number of calls in the dispatcher and in the code for network updates while tasks are replaced."""
    profile, replace_tasks = cProfile.Profile(), large_cluster.replace_tasks

    async def profiled(cluster):
        with profile:
            return await replace_tasks(cluster)

    with monkeypatch.context() as patch:
        patch.setattr(large_cluster, "replace_tasks", profiled)
        patch.setattr(large_cluster, "SERVICES_PER_NODE", 1)
        patch.setattr(large_cluster, "REPLICAS", 2)
        patch.setattr(large_cluster, "REPLACEMENTS", 5)
        run(large_cluster.measure_size(nodes, is_shared=False))
    files = ((getattr(entry.code, "co_filename", ""), entry.callcount) for entry in profile.getstats())
    return sum(calls for file, calls in files if "/manager/dispatcher/" in file or "/manager/networks/" in file)


def test_replacing_a_task_does_no_work_for_nodes_outside_its_network(monkeypatch) -> None:
    few, many = (network_calls_of_replacements(nodes, monkeypatch) for nodes in (6, 60))
    assert 0 < many <= 1.05 * few

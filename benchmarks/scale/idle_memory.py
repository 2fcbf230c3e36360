"""The memory of the daemons of a cluster of two nodes, each with one task on the stack's network.

worker_idle_pss_mb    proportional set size of the worker's daemon
manager_idle_pss_mb   the same for the manager

The proportional size divides shared pages among the processes that map them, so other Python processes on the machine lower it.
`rss_mb` counts them in full, and `private_mb` not at all.
"""

from __future__ import annotations

import time
from pathlib import Path

from benchmarks.scale.dense_node import create
from benchmarks.support.figures import figure
from tests.support.hosts.cluster import cluster_of

IDLE_SECONDS = 10.0


def memory_megabytes(pid: int) -> dict[str, float]:
    """Return a process's memory totals by their names in /proc, such as `Pss`."""
    rows = (line.split() for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()[1:])
    return {name.rstrip(":"): int(kilobytes) / 1024 for name, kilobytes, _ in rows}


def measure(scale: float) -> None:
    with cluster_of(2) as cluster:
        cluster.form(managers=1)
        create(cluster[0], "idle", replicas=2)
        time.sleep(IDLE_SECONDS * scale)
        for role, node in (("worker", cluster[1]), ("manager", cluster[0])):
            memory = memory_megabytes(node.pid)
            figure(f"{role}_idle_pss_mb", memory["Pss"], "MiB", rss_mb=memory["Rss"], private_mb=memory["Anonymous"])

"""Benchmark of how cost grows with size, with real daemons and tasks: `make bench NAME=scale`. Needs root.

Each group of figures is a module in `benchmarks/scale`, which describes them.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable, Mapping, Sequence

from benchmarks.scale import dense_docker, dense_node, idle_memory, large_cluster, large_repository, one_stack

GROUPS: Mapping[str, Callable[[float], None]] = {
    "dense-node": dense_node.measure,
    "dense-docker": dense_docker.measure,
    "idle-memory": idle_memory.measure,
    "large-repository": large_repository.measure_commit,
    "one-stack": one_stack.measure_work,
    "upgrade": one_stack.measure_upgrade,
    "many-deploys": large_repository.measure_growth,
    "large-cluster": large_cluster.measure,
}


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="make bench NAME=scale", description=__doc__)
    parser.add_argument("--part", choices=GROUPS, action="append", help="run only this group of figures (repeatable)")
    parser.add_argument("--scale", type=float, default=1.0, help="multiply all sizes by this factor, such as 0.1 for a trial")
    options = parser.parse_args(arguments)
    for name in options.part or GROUPS:
        GROUPS[name](options.scale)
    return 0

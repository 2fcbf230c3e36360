"""Benchmark of requests while tasks on three nodes are replaced: `make bench NAME=updates-between-nodes`.

Clients open a new connection for each request, to a virtual IP and to published ports, including those of nodes that forward
the connection. The servers exit immediately on SIGTERM. Exits with 1 if a request fails. Needs root and nftables, and takes
about four minutes. Hosts are network namespaces.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Sequence
from itertools import count

from benchmarks.support.figures import figure
from tests.support.hosts.cluster import Cluster
from tests.support.hosts.cross_node_load import (
    LoadClients,
    deploy,
    drain,
    lose_leader,
    mixed_cluster,
    process_cluster,
    roll_back,
    scale,
)

CLIENTS = 2
"""Number of concurrent HTTP clients at each location that sends requests. More clients would starve starting tasks of CPU."""

Change = Callable[[Cluster, str], None]


def stop_first(cluster: Cluster, release: str) -> None:
    deploy(cluster[1], release, "stop-first")


def start_first(cluster: Cluster, release: str) -> None:
    deploy(cluster[1], release, "start-first")


def rollback(cluster: Cluster, release: str) -> None:
    deploy(cluster[1], release, "start-first")
    roll_back(cluster[1])


def scaling(cluster: Cluster, _release: str) -> None:
    scale(cluster[1], 2)
    scale(cluster[1], 3)


def drained_node(cluster: Cluster, _release: str) -> None:
    drain(cluster[1], cluster[2])


def killed_leader(cluster: Cluster, release: str) -> None:
    lose_leader(cluster, release, "stop-first")


CHANGES: tuple[Change, ...] = (stop_first, start_first, rollback, scaling, drained_node, killed_leader)


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="make bench NAME=updates-between-nodes", description=__doc__)
    parser.add_argument("--requests", type=int, default=20_000, help="total number of requests (default: %(default)s)")
    parser.add_argument("--only", choices=[change.__name__ for change in CHANGES], help="run only this kind of change")
    parser.add_argument("--docker", action="store_true", help="run the third node's tasks as Docker containers")
    options = parser.parse_args(arguments)
    changes = [change for change in CHANGES if options.only in (None, change.__name__)]
    releases = map(str, count(1))
    with mixed_cluster() if options.docker else process_cluster() as cluster:
        deploy(cluster[1], next(releases), "stop-first")
        load = LoadClients(cluster, CLIENTS)
        try:
            for change in changes:
                measure(cluster, load, change, releases, options.requests // len(changes))
        finally:
            faults = [fault for _, errors in load.end() for fault in errors]
    for fault in faults[:20]:
        print(fault, file=sys.stderr)
    return int(bool(faults))


def measure(cluster: Cluster, load: LoadClients, change: Change, releases: map[str], requests: int) -> None:
    """Repeat `change` until `requests` requests have succeeded, and print the number that failed."""
    changes, before = 0, load.counted()
    answered = failed = 0
    while answered < requests:
        change(cluster, next(releases))
        changes += 1
        answered, failed = (now - then for now, then in zip(load.counted(), before, strict=True))
    figure(f"requests_failed_{change.__name__}", failed, "requests", answered=answered, changes=changes)

"""Benchmark of the requests that are lost when an inner tier's new task crashes: `make bench NAME=tier-crash`.

Requests arrive at a fixed rate through a route and the stack's own nginx. The new task is killed while its predecessor still
runs, on nginx's node and on another one. Needs root, HAProxy and nginx, and takes about three minutes.
"""

from __future__ import annotations

import argparse
import os
import signal
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from statistics import median

from benchmarks.support.figures import figure
from tests.released.releases import Release
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.hashed_site import HashedSite
from tests.support.hosts.namespaces import network_of_hosts

REQUESTS_PER_SECOND = 100
LOAD_SECONDS = 3
PATIENCE_SECONDS = 5
"""A request that takes longer counts as lost."""

_versions = (f"v{number}" for number in count())


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="make bench NAME=tier-crash", description=__doc__)
    parser.add_argument("--crashes", type=int, default=5, help="crashes on each node (default: %(default)s)")
    parser.add_argument("--release", metavar="COMMIT", help="measure a release that is recorded in tests/released")
    parser.add_argument("--docker", action="store_true", help="run the tasks as Docker containers")
    options = parser.parse_args(arguments)
    with ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(2))
        engines = []
        if options.docker:
            for host in network.hosts:
                engine = private_dockerd(namespace=host.namespace, hostname=f"node{host.number + 1}", firewall=True)
                engines.append(stack.enter_context(engine))
        cluster = stack.enter_context(cluster_of(2, engines=engines, network=network, started=False))
        if options.release:
            for node in cluster.nodes:
                node.program = Release(options.release).program
        cluster.start()
        site = HashedSite(cluster)
        for place, node in zip(("same_node", "other_node"), cluster.nodes, strict=True):
            placement = {"constraints": [f"node.hostname == {node.name}"]}
            site.deploy(next(_versions), has_nginx=True, placement=placement)
            losses = [crash_release(site, placement) for _ in range(options.crashes)]
            figure(f"requests_lost_{place}", median(losses), "requests", least=min(losses), most=max(losses))
    return 0


def crash_release(site: HashedSite, placement: object) -> int:
    """Kill a new task under load, wait for the rollback, and return the number of lost requests."""
    version = next(_versions)
    (old,) = site.node.running_tasks("shop_web")
    path = site.file(version, has_nginx=True, monitor="60s", placement=placement)
    with ThreadPoolExecutor(REQUESTS_PER_SECOND * LOAD_SECONDS) as pool:
        applying = pool.submit(site.node.cli, "apply", "--yes", "-f", path)
        site.cluster.eventually(lambda: site.view().version == version, "the new task serves")
        (new,) = site.cluster.eventually(
            lambda: [task for task in site.node.running_tasks("shop_web") if task.id != old.id], "the new task runs"
        )
        began = time.monotonic()
        responses = []
        for number in range(REQUESTS_PER_SECOND * LOAD_SECONDS):
            time.sleep(max(0, began + number / REQUESTS_PER_SECOND - time.monotonic()))
            responses.append(pool.submit(site.get, "/", seconds=PATIENCE_SECONDS))
            if number == REQUESTS_PER_SECOND // 2:
                os.kill(new.pid, signal.SIGKILL)
        applying.result()
    return sum(response.result()[0] != 200 for response in responses)

"""The daemon's CPU time for one service on one node, with 200 tasks over 20. Linear growth gives 10.

create_200_over_20_cpu   from the deployment until all tasks run
roll_200_over_20_cpu     a rolling update with parallelism 10

The tasks are busybox web servers on their stack's network, run by the process executor. Each size gets a new daemon, which has
run and replaced one task before, so that loading code isn't counted.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from typing import NamedTuple

from benchmarks.suites.single_node import cpu_seconds
from benchmarks.support.figures import ratio
from stackd.api.control.service import APPLY, UPDATE, ApplyRequest, UpdateRequest
from stackd.spec.files import DictFiles
from stackd.spec.load import load_stack
from stackd.spec.load_context import LoadContext
from tests.support.hosts.cluster import ClusterNode, cluster_of

FEW, MANY = 20, 200
PARALLELISM = 10
WAIT_SECONDS = 280.0


class Cost(NamedTuple):
    cpu_seconds: float
    wall_seconds: float


def create(node: ClusterNode, stack: str, replicas: int) -> None:
    """Deploy a stack with one service of web servers, and wait until all of them run."""
    web = {
        "image": "busybox",
        "command": ["busybox", "httpd", "-f", "-p", "80"],
        "init": True,
        "deploy": {"replicas": replicas, "update_config": {"parallelism": PARALLELISM, "monitor": "1ns"}},
    }
    text = json.dumps({"name": stack, "x-stackd": {"executor": "process"}, "services": {"web": web}})
    loaded = load_stack(text.encode(), LoadContext(f"{stack}.yaml", None, DictFiles({}), {}))
    with node.client() as client:
        client.call(APPLY, ApplyRequest(stacks=(loaded.spec,), files=(f"{stack}.yaml",)))
    node.until(lambda services: services[f"{stack}_web"].running == replicas, "all tasks run", WAIT_SECONDS)


def roll(node: ClusterNode, stack: str, replicas: int) -> None:
    """Replace all tasks of the stack's service, and wait until the new ones run."""
    name = f"{stack}_web"
    with node.client() as client:
        version = client.call(UPDATE, UpdateRequest(name=name, force=True)).spec_version
    node.until(
        lambda services: (
            services[name].spec_version >= version and services[name].updated == services[name].running == replicas
        ),
        "all tasks are replaced",
        WAIT_SECONDS,
    )


def cost_of(node: ClusterNode, action: Callable[[], None]) -> Cost:
    cpu, began = cpu_seconds([node.pid]), time.monotonic()
    action()
    return Cost(cpu_seconds([node.pid]) - cpu, time.monotonic() - began)


def measure_size(replicas: int) -> tuple[Cost, Cost]:
    """Return the cost of creating a service of this size on a new node, and of updating it."""
    with cluster_of(1) as cluster:
        cluster.form(managers=1)
        node = cluster[0]
        create(node, "first", 1)
        roll(node, "first", 1)
        return cost_of(node, lambda: create(node, "dense", replicas)), cost_of(node, lambda: roll(node, "dense", replicas))


def measure(scale: float) -> None:
    few, many = (max(1, round(size * scale)) for size in (FEW, MANY))
    for name, small, large in zip(("create", "roll"), measure_size(few), measure_size(many), strict=True):
        walls = {"wall_s": large.wall_seconds, "base_wall_s": small.wall_seconds}
        ratio(f"{name}_{many}_over_{few}_cpu", large.cpu_seconds, small.cpu_seconds, **walls)

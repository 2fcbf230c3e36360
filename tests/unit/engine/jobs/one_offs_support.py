"""Helpers that `test_one_offs.py` shares with other tests."""

from __future__ import annotations

from typing import Any

from stackd.engine.admit.inputs import (
    Reply,
    StartOneOff,
)
from stackd.spec.stack import TaskSpec
from tests.support.builders.engine import TEST_USER, ToyCluster, settings

NAME = "shop_web-run-1"


def start(cluster: ToyCluster, name: str = NAME, **fields: Any) -> Reply:
    return cluster.submit(
        StartOneOff(**{"name": name, "service": "shop_web", "command": ("sh",), **fields}, principal=TEST_USER)
    )


def with_service(spec: TaskSpec | None = None, replicas: int = 1, nodes: int = 1, **fields: Any) -> ToyCluster:
    cluster = ToyCluster(nodes)
    for number in range(1, nodes + 1):
        cluster.describe_node(number, features=("ports-map",))
    cluster.run(spec, settings(replicas, **fields))
    cluster.settle()
    return cluster

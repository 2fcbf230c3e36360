"""Helpers that `test_early_checks.py` shares with other tests."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.spec.stack import Healthcheck, UpdateConfig
from tests.support.builders.engine import ToyCluster, a_spec, settings

CHECK = Healthcheck(test=("CMD", "true"), interval_ns=10 * SECOND)


def checked(image, *mounts):
    spec = a_spec(image)
    return replace(spec, container=replace(spec.container, healthcheck=CHECK, mounts=mounts))


def replicas(number, **update):
    return settings(number, update=UpdateConfig(monitor_ns=5 * SECOND, **update))


def on_docker(spec, wanted, kind=ToyCluster, **options):
    cluster = kind(**options)
    cluster.describe_node(1, executors=("docker",))
    cluster.run(spec, wanted)
    cluster.settle()
    return cluster

"""Releases whose parts wait for one another, for tests of the engine."""

from __future__ import annotations

from typing import Any

import msgspec

from stackd.spec.stack import Dependency, DependencyCondition, RestartPolicy, ServiceMode, ServiceSettings, TaskSpec
from tests.support.builders.engine import ENDING, ToyCluster, a_spec, settings

STARTED, HEALTHY, COMPLETED = DependencyCondition
JOB = settings(1, mode=ServiceMode.REPLICATED_JOB)


def after(name: str, condition: DependencyCondition = HEALTHY, replicas: int = 1, **fields: Any) -> ServiceSettings:
    return settings(replicas, depends_on=(Dependency(service=name, condition=condition),), **fields)


def run_of(version: str, image: str = ENDING) -> TaskSpec:
    """What a job runs: another version is another spec, and ends as well."""
    spec = a_spec(image, restart=RestartPolicy(delay_ns=0, max_attempts=1))
    return msgspec.structs.replace(spec, container=msgspec.structs.replace(spec.container, env=(f"VERSION={version}",)))


def migrated(cluster: ToyCluster, version: str, image: str = ENDING, replicas: int = 2) -> Any:
    """Deploy a version of `web` that needs its migration."""
    return cluster.deploy(
        ("migrate", run_of(version, image), JOB),
        ("web", a_spec(version), after("migrate", COMPLETED, replicas)),
    )

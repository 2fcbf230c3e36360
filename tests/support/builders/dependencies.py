"""Helpers for engine tests that deploy services with `depends_on` conditions."""

from __future__ import annotations

from typing import Any

import msgspec

from stackd.spec.stack import Dependency, DependencyCondition, RestartPolicy, ServiceMode, ServiceSettings, TaskSpec
from tests.support.builders.engine import ENDING, ToyCluster, a_spec, settings

STARTED, HEALTHY, COMPLETED = DependencyCondition
JOB = settings(1, mode=ServiceMode.REPLICATED_JOB)


def after(name: str, condition: DependencyCondition = HEALTHY, replicas: int = 1, **fields: Any) -> ServiceSettings:
    return settings(replicas, depends_on=(Dependency(service=name, condition=condition),), **fields)


def a_job_spec(version: str, image: str = ENDING) -> TaskSpec:
    """Return the spec of a job that exits immediately. Each version gives a different spec."""
    spec = a_spec(image, restart=RestartPolicy(delay_ns=0, max_attempts=1))
    return msgspec.structs.replace(spec, container=msgspec.structs.replace(spec.container, env=(f"VERSION={version}",)))


def deploy_with_migration(cluster: ToyCluster, version: str, image: str = ENDING, replicas: int = 2) -> Any:
    """Deploy a version of the `web` service that depends on a migration job."""
    return cluster.deploy(
        ("migrate", a_job_spec(version, image), JOB),
        ("web", a_spec(version), after("migrate", COMPLETED, replicas)),
    )

"""Helpers that `test_backup_records.py` shares with other tests."""

from __future__ import annotations

from stackd.spec.stack import ContainerSpec, Mount, MountType, RestartCondition, RestartPolicy
from tests.support.builders.engine import TaskSpec


def a_database(image: str = "v1", condition: RestartCondition = RestartCondition.ANY) -> TaskSpec:
    mounts = (Mount(type=MountType.VOLUME, source="shop_data", target="/data"),)
    return TaskSpec(container=ContainerSpec(image=image, mounts=mounts), restart=RestartPolicy(condition=condition))

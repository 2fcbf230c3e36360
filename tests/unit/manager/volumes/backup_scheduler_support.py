"""Helpers that `test_backup_scheduler.py` shares with other tests."""

from __future__ import annotations

from stackd.spec.stack import (
    BackupSettings,
    ContainerSpec,
    Keep,
    Mount,
    MountType,
    ServiceSettings,
    ServiceSpec,
    TaskSpec,
)


def a_service(name: str, schedule: str) -> ServiceSpec:
    mounts = (Mount(type=MountType.VOLUME, source=f"shop_{name}", target="/data"),)
    backup = BackupSettings(schedule=schedule, to="nas", keep=Keep(daily=7))
    task = TaskSpec(container=ContainerSpec(image="a:1", mounts=mounts))
    return ServiceSpec(name=name, task=task, settings=ServiceSettings(backup=backup))

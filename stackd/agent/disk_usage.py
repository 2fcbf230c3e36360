"""Measurement of the file systems on which a node keeps its state, images, logs and volumes."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from pathlib import Path

from msgspec.structs import replace

from stackd.engine.state.values.disks import ConsumerKind, DiskConsumer, DiskUsage


def measure_disks(directories: Iterable[str]) -> tuple[DiskUsage, ...]:
    """Return the usage of each distinct file system that holds one of `directories`, computed as `df` does. A directory that is
    not visible from here, such as the data root of a Docker Engine in another mount namespace, is skipped.
    """
    disks: dict[int, DiskUsage] = {}
    for directory in directories:
        try:
            device, stats = os.stat(directory).st_dev, os.statvfs(directory)
        except OSError:
            continue
        if stats.f_blocks and device not in disks:
            disks[device] = DiskUsage(
                path=directory,
                used_bytes=(stats.f_blocks - stats.f_bfree) * stats.f_frsize,
                free_bytes=stats.f_bavail * stats.f_frsize,
                inodes_percent=100 * (stats.f_files - stats.f_favail) // stats.f_files if stats.f_files else 0,
            )
    return tuple(disks.values())


def is_worth_reporting(reported: Sequence[DiskUsage], measured: Sequence[DiskUsage]) -> bool:
    """Return True if a node's disk usage has changed enough to report it to the managers: a disk has appeared or gone, changed
    by a percentage point, or crossed the alert threshold. Every report is a Raft log entry, so smaller changes are left out.
    """
    if [one.path for one in reported] != [one.path for one in measured]:
        return True
    return any(
        old.is_filling != new.is_filling
        or abs(old.percent - new.percent) >= 1
        or abs(old.inodes_percent - new.inodes_percent) > 1
        for old, new in zip(reported, measured, strict=True)
    )


def largest_consumer(disk: DiskUsage, consumers: Iterable[DiskConsumer]) -> DiskConsumer:
    """Add up the consumers on a disk by kind and name, and return the largest. The unexplained rest counts as one."""
    device = _device_of(disk.path)
    totals: dict[tuple[ConsumerKind, str], DiskConsumer] = {}
    for one in sorted(consumers, key=lambda one: one.size_bytes):
        if _device_of(one.path) == device:
            known = totals.get((one.kind, one.name))
            totals[one.kind, one.name] = replace(one, size_bytes=one.size_bytes + (known.size_bytes if known else 0))
    rest = disk.used_bytes - sum(one.size_bytes for one in totals.values())
    mount = next(path for path in _upwards(disk.path) if os.path.ismount(path))
    other = DiskConsumer(kind=ConsumerKind.OTHER, path=str(mount), size_bytes=rest)
    return max((*totals.values(), other), key=lambda one: one.size_bytes)


def _device_of(path: str) -> int:
    """Return the device of a path, or of its nearest parent that this user can see."""
    return next(one.stat().st_dev for one in _upwards(path) if os.path.exists(one))


def _upwards(path: str) -> tuple[Path, ...]:
    resolved = Path(os.path.realpath(path))
    return resolved, *resolved.parents

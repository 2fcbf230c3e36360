"""Measurement of the file systems on which a node keeps its state, images, logs and volumes."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence

from stackd.engine.state.disks import DiskUsage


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

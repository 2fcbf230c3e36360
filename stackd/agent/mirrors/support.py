"""Describes a node's ability to hold copies of mirrors."""

from __future__ import annotations

from contextlib import suppress

from stackd.drbd.files import METADATA_BYTES, SPARE_BYTES
from stackd.drbd.host import Host
from stackd.engine.state.values import MirrorSupport


def describe_support(host: Host, before: MirrorSupport | None) -> MirrorSupport:
    """Describe a host. Each change is a Raft entry, so the free space stays as `before` until it is off by 1% of the disk."""
    if (obstacle := host.obstacle()) is not None:
        return MirrorSupport(obstacle=obstacle.cause, hint=obstacle.hint)
    free_bytes = 0 if before is None else before.free_bytes
    kernel = ""
    with suppress(OSError):  # a failing disk is a condition of the whole node
        kernel = host.kernel_without_drbd()
        total, free = host.disk_bytes()
        usable = max(0, free - METADATA_BYTES - SPARE_BYTES)
        if not free_bytes or abs(usable - free_bytes) >= total // 100:
            free_bytes = usable
    return MirrorSupport(free_bytes=free_bytes, kernel_without_drbd=kernel)

"""Turns what DRBD says about a copy, in the kernel or in its metadata, into a `CopyState`. It does no I/O."""

from __future__ import annotations

import re
import struct
from dataclasses import dataclass, field

from stackd.engine.state.values.mirrors import CopyState, Disk, Link

_JUST_CREATED = 4
"""The current UUID of new metadata."""
_PRIMARY_BIT = 1
"""The lowest bit of a UUID, which only records the role."""

_SUPERBLOCK = struct.Struct(">5Q16xII")
"""The start of the metadata: the size in sectors, four UUIDs, the flags and the magic number."""
_MAGIC_NUMBERS = (0x8374026B, 0x8374026C)
"""Those of format 08. The second one means that the copy wasn't detached in order."""
_CONSISTENT_FLAG = 1
_SECTOR_BYTES = 512

_DROPPED = ("Diskless", "Failed")
_DISKS = {
    "Diskless": Disk.FAILED,
    "Failed": Disk.FAILED,
    "Inconsistent": Disk.INCONSISTENT,
    "Outdated": Disk.CONSISTENT,
    "Consistent": Disk.CONSISTENT,
    "UpToDate": Disk.UP_TO_DATE,
}


@dataclass(frozen=True, slots=True)
class Generations:
    """DRBD's UUIDs of a copy's data."""

    current: int = 0
    bitmap: int = 0
    """The generation since which the changes are recorded for the other copy, or 0."""
    previous: int = 0


@dataclass(frozen=True, slots=True)
class Metadata:
    size_bytes: int
    generations: Generations
    is_consistent: bool


@dataclass(frozen=True, slots=True)
class KernelState:
    """A device in the kernel, in DRBD's words. Comparisons ignore the progress."""

    minor: int
    role: str
    is_suspended: bool
    connection: str
    replication: str
    disk: str
    peer_disk: str
    size_bytes: int
    out_of_sync_bytes: int = field(compare=False)

    @property
    def is_attached(self) -> bool:
        return self.disk not in _DROPPED

    @property
    def link(self) -> Link:
        if self.connection == "StandAlone":
            return Link.DOWN
        # While it disconnects, the kernel may still apply the peer's last writes.
        if self.connection != "Connected" or self.replication == "Off":
            return Link.WAITING
        if self.disk in _DROPPED or self.peer_disk in _DROPPED:
            return Link.DEGRADED
        if self.replication == "Established" and self.disk == self.peer_disk == "UpToDate":
            return Link.IN_SYNC
        return Link.SYNCING

    @property
    def synced_percent(self) -> int:
        if self.link is Link.IN_SYNC:
            return 100
        if self.link is not Link.SYNCING or not self.size_bytes:
            return 0
        return min(99, 100 * max(0, self.size_bytes - self.out_of_sync_bytes) // self.size_bytes)


def parse_events(text: str) -> KernelState | None:
    """Parse `drbdsetup events2 --now --statistics` for one resource. Return None if it has no device. Raises ValueError."""
    objects = {}
    for line in text.splitlines():
        _, kind, *words = line.split()
        objects[kind] = dict(word.split(":", 1) for word in words)
    if "-" not in objects:
        raise ValueError("drbdsetup's list of devices is incomplete")
    if "device" not in objects:
        return None
    try:
        return KernelState(
            minor=int(objects["device"]["minor"]),
            role=objects["resource"]["role"],
            is_suspended=objects["resource"]["suspended"] != "no",
            connection=objects["connection"]["connection"],
            replication=objects["peer-device"]["replication"],
            disk=objects["device"]["disk"],
            peer_disk=objects["peer-device"]["peer-disk"],
            size_bytes=int(objects["device"]["size"]) * 1024,
            out_of_sync_bytes=int(objects["peer-device"]["out-of-sync"]) * 1024,
        )
    except KeyError as missing:
        raise ValueError(f"drbdsetup's list of devices lacks {missing}") from None


def parse_generations(text: str) -> Generations:
    """Parse `drbdsetup get-gi`. Raises ValueError."""
    current, bitmap, previous, *_ = text.split(":")
    return Generations(int(current, 16), int(bitmap, 16), int(previous, 16))


def parse_addresses(text: str) -> tuple[str, str] | None:
    """Return the own and the peer's address from `drbdsetup show`, as `drbdsetup disconnect` takes them, if there are any."""
    found = dict(re.findall(r"_(this|remote)_host \{\s*address\s+ipv4 (\S+);", text))
    if len(found) < 2:
        return None
    return f"ipv4:{found['this']}", f"ipv4:{found['remote']}"


def parse_metadata(block: bytes) -> Metadata | None:
    """Parse the first block of a metadata file. Return None if it isn't one."""
    if len(block) < _SUPERBLOCK.size:
        return None
    sectors, current, bitmap, previous, _, flags, magic = _SUPERBLOCK.unpack_from(block)
    if magic not in _MAGIC_NUMBERS:
        return None
    return Metadata(sectors * _SECTOR_BYTES, Generations(current, bitmap, previous), bool(flags & _CONSISTENT_FLAG))


def state_in_kernel(kernel: KernelState, generations: Generations, *, is_mounted: bool) -> CopyState:
    """Return the state of a copy that has a device. Raises ValueError while its disk is being attached."""
    if kernel.disk not in _DISKS:
        raise ValueError(f"DRBD's disk is in the state {kernel.disk}")
    disk = _DISKS[kernel.disk]
    return CopyState(
        disk=disk,
        link=kernel.link,
        size_bytes=kernel.size_bytes,
        is_attached=kernel.is_attached,
        is_blank=disk is Disk.INCONSISTENT and _is_blank(generations),
        is_ahead=disk in (Disk.CONSISTENT, Disk.UP_TO_DATE) and generations.bitmap != 0,
        is_primary=kernel.role == "Primary",
        is_frozen=kernel.is_suspended,
        is_mounted=is_mounted,
        last_resync=f"{generations.previous & ~_PRIMARY_BIT:016X}" if kernel.link is Link.IN_SYNC else "",
    )


def state_on_disk(metadata: Metadata | None) -> CopyState:
    """Return the state of a copy that has no device."""
    if metadata is None:
        return CopyState()
    return CopyState(
        disk=Disk.CONSISTENT if metadata.is_consistent else Disk.INCONSISTENT,
        size_bytes=metadata.size_bytes,
        is_blank=not metadata.is_consistent and _is_blank(metadata.generations),
        is_ahead=metadata.is_consistent and metadata.generations.bitmap != 0,
    )


def _is_blank(generations: Generations) -> bool:
    return generations.current & ~_PRIMARY_BIT == _JUST_CREATED

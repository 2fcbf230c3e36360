"""Decides how much space a manager's disk lacks, and which built images give it (design/builds). No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple

from stackd.api.content import ContentRoom
from stackd.content.store import RESERVED_DISK_DIVISOR, build_reserve_bytes

SHORT_PERCENT = 83
"""Disk usage from which old builds go. Nodes remove their own copies from 80%, and a disk is reported from 85%."""

MIN_GROWTH_BYTES = 32 << 20


class Need(NamedTuple):
    """The space to free. If less than `least_bytes` can be freed, it wouldn't help, and every image stays."""

    wanted_bytes: int
    least_bytes: int


def need_at_rest(room: ContentRoom) -> Need:
    """Return what brings a disk back to `SHORT_PERCENT`. No history is given up to gain less than 1% and stay above that."""
    usable_bytes = room.used_bytes + room.free_bytes
    wanted = room.used_bytes - usable_bytes * SHORT_PERCENT // 100
    return Need(wanted, min(wanted, usable_bytes // 100))


def need_to_store(room: ContentRoom) -> Need:
    """Return what the store lacks to accept the content that is on its way."""
    wanted = room.missing_bytes + room.disk_bytes // RESERVED_DISK_DIVISOR - room.free_bytes
    return Need(wanted, wanted)


def need_to_build(room: ContentRoom) -> Need:
    """Return what doubles the room of a build that has run out of it. Nobody knows how much it would have taken."""
    left = room.free_bytes - build_reserve_bytes(room.disk_bytes)
    deficit = max(-left, 0)
    return Need(deficit + max(left, MIN_GROWTH_BYTES), deficit)


def images_to_drop(
    need: Need, spare: Iterable[str], files: Mapping[str, Mapping[str, int]], claimed: Container[str]
) -> list[str]:
    """Return the first of the `spare` images, as many as `need` takes.

    `files` has the sizes of every image's files, by digest. A file is freed with its last image, unless it is `claimed`.
    """
    users = Counter(digest for sizes in files.values() for digest in sizes)
    dropped = []
    freed = 0
    for name in spare:
        if freed >= need.wanted_bytes:
            break
        dropped.append(name)
        for digest, size_bytes in files[name].items():
            users[digest] -= 1
            if not users[digest] and digest not in claimed:
                freed += size_bytes
    return dropped if freed >= need.least_bytes else []

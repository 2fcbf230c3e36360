"""Pointers, by which a backup target records which snapshot of a volume is current. No I/O.

After a restore, the newest snapshot holds data that its owner has rejected. So the cluster appends a pointer: a snapshot
without data, whose tags name the one that it chose. The history's next backup supersedes it. Earlier releases list no pointer,
because its label names no volume.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from msgspec.structs import replace

from stackd.backup.snapshots import TRIAL_TAG, Snapshot
from stackd.base.time import Instant

_LABEL_PREFIX = "@current:"
_SNAPSHOT_TAG_PREFIX, _RESTORED_AS_TAG_PREFIX = "snapshot:", "restored-as:"


def new_pointer(label: str, snapshot: str, restored_as: int, tags: Sequence[str], at: Instant) -> Snapshot:
    """Return a pointer to `snapshot`, in the history that `tags` name. `restored_as` is the generation that began with the
    snapshot's restore, or 0 if it is the history's last backup.
    """
    own = f"{_SNAPSHOT_TAG_PREFIX}{snapshot}", f"{_RESTORED_AS_TAG_PREFIX}{restored_as}"
    return Snapshot(id="", at=at, label=f"{_LABEL_PREFIX}{label}", tags=(*own, *tags))


def is_pointer(snapshot: Snapshot) -> bool:
    return snapshot.label.startswith(_LABEL_PREFIX)


def volume_of(entry: Snapshot) -> str:
    """Return the name of the volume that a snapshot or pointer is about."""
    return (_stand_in(entry) if is_pointer(entry) else entry).volume


def _stand_in(pointer: Snapshot) -> Snapshot:
    return replace(pointer, id=pointer.tag(_SNAPSHOT_TAG_PREFIX) or "", label=pointer.label.removeprefix(_LABEL_PREFIX))


def _history(entry: Snapshot) -> tuple[str, str]:
    return entry.cluster, entry.lineage


def trial_snapshots(listing: Sequence[Snapshot]) -> set[Snapshot]:
    """Return the snapshots of trials that never took over, which a pointer in their history would show."""
    resumed = {_history(one) for one in listing if is_pointer(one)}
    return {one for one in listing if TRIAL_TAG in one.tags and _history(one) not in resumed}


def follow_pointers(listing: Sequence[Snapshot]) -> list[Snapshot]:
    """Return a volume's snapshots, newest first, without those that a restore has undone.

    A history without a backup since then gets a stand-in, with the ID of the chosen snapshot and the pointer's time and tags.
    Generations decide, and not times, because the nodes' clocks may differ.
    """
    pointers = sorted(filter(is_pointer, listing), key=lambda one: (one.generation, one.at))
    latest = {_history(one): one for one in pointers}
    first_valid = {key: one.number(_RESTORED_AS_TAG_PREFIX) for key, one in latest.items()}
    valid = [one for one in listing if not is_pointer(one) and one.generation >= first_valid.get(_history(one), 0)]
    backed_up = set(map(_history, valid))
    stand_ins = (_stand_in(one) for key, one in latest.items() if key not in backed_up)
    return sorted((*valid, *stand_ins), key=lambda one: one.at, reverse=True)


def owners_by_cluster(listing: Sequence[Snapshot]) -> dict[str, set[str]]:
    """Return all owner digests that each cluster has written. Those that only ran stackd 1.1 or earlier are left out."""
    found: defaultdict[str, set[str]] = defaultdict(set)
    for one in listing:
        if one.owners is not None:
            found[one.cluster] |= one.owners
    return dict(found)


def current_snapshots(listing: Sequence[Snapshot]) -> list[Snapshot]:
    """Return `follow_pointers`, without the histories that had ended when their owner pointed to another one."""
    owners = owners_by_cluster(listing)
    ends = {_history(one): one.at for one in sorted(listing, key=lambda one: one.at)}
    pointers = [_stand_in(one) for one in listing if is_pointer(one)]

    def replaces(pointer: Snapshot, old: Snapshot) -> bool:
        shares_owner = not owners.get(pointer.cluster, set()).isdisjoint(owners.get(old.cluster, ()))
        is_related = shares_owner or pointer.cluster == old.cluster or pointer.lineage == old.lineage
        return is_related and pointer.label in (old.label, old.volume) and pointer.at > ends[_history(old)]

    return [one for one in follow_pointers(listing) if not any(replaces(pointer, one) for pointer in pointers)]

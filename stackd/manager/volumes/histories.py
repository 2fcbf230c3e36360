"""Relates the snapshots in a backup target to this cluster: how it tags them, and which are a volume's own. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from msgspec.structs import replace

from stackd.backup.histories import History, UntaggedSpan
from stackd.backup.pointers import new_pointer, trial_snapshots, volume_of
from stackd.backup.snapshots import (
    GENERATION_TAG_PREFIX,
    MOVE_TAG,
    NUMBER_TAG_PREFIX,
    OWNER_TAG_PREFIX,
    SOURCE_TAG_PREFIX,
    TRIAL_TAG,
    Snapshot,
    path_tag,
    restorable_snapshots,
)
from stackd.base.numbers import whole_number
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.status import Volume
from stackd.engine.state.values.data_identity import (
    DataIdentity,
    ForeignBackup,
)
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import (
    identity_of,
    new_lineage,
)
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name
from stackd.engine.state.volumes.restore_history import (
    data_history,
    undecided_volumes,
)
from stackd.manager.volumes.hostname_tags import hostname_tags
from stackd.manager.volumes.owners import is_trial, owner_digests

FOREIGN_MAX = 1000
"""Maximum number of other clusters' volumes that are recorded per target. Those that this cluster needs come first."""


def cluster_ids(view: View) -> tuple[str, ...]:
    """Return the ID that tags this cluster's snapshots, followed by those of the clusters that it was restored from."""
    assert view.cluster is not None
    return (*reversed(view.cluster.data_history.restores), view.cluster.id)


def state_history(view: View) -> History:
    """Return the history of the backups of the cluster state."""
    return History(cluster_ids(view)[0], data_history(view).state_lineage)


def history_of(view: View, copy: Volume) -> History:
    """Return the history that the backups of one copy of a volume continue."""
    return _histories(view, copy)[0]


def _histories(view: View, copy: Volume) -> list[History]:
    """Return a copy's history in this cluster, and in each that it was restored from."""
    *restored, original = cluster_ids(view)
    lineage = identity_of(copy).lineage
    span = UntaggedSpan(copy.hostname, copy.since, data_history(view).tagged_since or view.now)
    is_first_lineage = lineage == new_lineage(copy, copy.since)
    return [*(History(one, lineage) for one in restored), History(original, lineage, span if is_first_lineage else None)]


def snapshot_tags(view: View, copy: Volume, *, is_counted: bool = True) -> tuple[str, ...]:
    """Return the tags that give a new snapshot the identity of a copy. The snapshot of a move isn't counted as a backup."""
    identity = identity_of(copy)
    number = [f"{NUMBER_TAG_PREFIX}{identity.backups + 1}"] if is_counted and copy.identity is not None else []
    kinds = [*([TRIAL_TAG] if is_trial(view, copy.name) else ()), *(() if is_counted else [MOVE_TAG])]
    return (*_identity_tags(view, copy), *number, *kinds, *hostname_tags(view, copy))


def _identity_tags(view: View, copy: Volume) -> tuple[str, ...]:
    users = sorted(
        filter(None, (view.service_named(one.service) for one in copy.holders)), key=lambda one: not one.settings.backup
    )
    source = source_of(view, users[0].stack) if users else copy.left_by
    return (
        *history_of(view, copy).tags,
        f"{GENERATION_TAG_PREFIX}{identity_of(copy).generation}",
        f"{SOURCE_TAG_PREFIX}{source}",
        f"{OWNER_TAG_PREFIX}{'.'.join(owner_digests(view, source))}",
        *([path_tag(copy.target)] if copy.target else ()),
    )


def pointer_of(view: View, copy: Volume, label: str) -> Snapshot:
    """Return the pointer to the snapshot that a copy was last backed up as, or restored from."""
    assert copy.backup is not None
    return new_pointer(label, copy.backup.snapshot, copy.backup.restored_as, _identity_tags(view, copy), view.now)


def later_trials(view: View, listing: Sequence[Snapshot]) -> set[Snapshot]:
    """Return the snapshots that trials have made in this cluster's time. An earlier trial may have been a real rebuild."""
    assert view.cluster is not None
    return {one for one in trial_snapshots(listing) if one.at > view.cluster.created_at}


def recorded_snapshot(copy: Volume, snapshots: Sequence[Snapshot]) -> Snapshot | None:
    """Return the snapshot that the cluster has recorded as a copy's last backup, if it is among `snapshots`."""
    return next((one for one in snapshots if copy.backup is not None and one.id == copy.backup.snapshot), None)


def own_snapshots(view: View, copy: Volume, snapshots: Sequence[Snapshot]) -> list[Snapshot]:
    """Return the snapshots that hold earlier states of a copy's data, the latest first. `snapshots` are sorted newest first."""
    present, *earlier = (history.select(snapshots) for history in _histories(view, copy))
    recorded = list(filter(None, [recorded_snapshot(copy, snapshots)]))
    if recorded and not recorded[0].cluster:  # before the upgrade, a move may have made a later one on another node
        recorded = [one for one in snapshots if not one.cluster and one.label == copy.name and is_ours(view, one)] + recorded
    return list(dict.fromkeys((*present, *(one for history in earlier for one in history), *recorded)))


def is_ours(view: View, snapshot: Snapshot) -> bool:
    """Return True if this cluster made a snapshot, and has not been restored since."""
    if snapshot.cluster:
        return snapshot.cluster == cluster_ids(view)[0]
    assert view.cluster is not None
    history = data_history(view)
    is_in_time = view.cluster.created_at <= snapshot.at <= (history.tagged_since or view.now) and not history.restores
    return is_in_time and any(one.description.hostname == snapshot.node for one in view.node_statuses.values())


def foreign_backups(view: View, snapshots: Sequence[Snapshot]) -> tuple[ForeignBackup, ...]:
    """Return the volumes of which a target has other clusters' snapshots, except those whose data is in use here."""
    by_volume: defaultdict[str, list[Snapshot]] = defaultdict(list)
    trials = later_trials(view, snapshots)
    for one in restorable_snapshots(snapshots):
        if not is_ours(view, one) and one not in trials:
            by_volume[one.volume].append(one)
    in_use = {(copy.name, identity_of(copy).lineage) for copy in view.volumes.values() if copy.holders}
    needed = {one.name for one in undecided_volumes(view)}
    return tuple(
        _summarize(view, name, found)
        for name, found in sorted(by_volume.items(), key=lambda item: (item[0] not in needed, item[0]))
        if not any((name, one.lineage) in in_use for one in found)
    )[:FOREIGN_MAX]


def _summarize(view: View, name: str, snapshots: list[Snapshot]) -> ForeignBackup:
    newest = {one.label: one for one in reversed(snapshots)}
    latest = (DataIdentity(lineage=one.lineage, generation=one.generation, backups=one.position[1]) for one in newest.values())
    copies = len(newest.keys() - {name}) or 1
    path = snapshots[0].anonymous_path if view.supports(14) and present_name(view, snapshots[0]) == name else ""
    return ForeignBackup(volume=name, at=snapshots[0].at, copies=copies, latest=tuple(latest), path=path)


def present_name(view: View, entry: Snapshot) -> str:
    """Return the name that the anonymous volume of a snapshot or pointer has in this cluster, or "" if it has no service."""
    replica, _, _ = volume_of(entry).rpartition(".")  # the name is SERVICE.SLOT.DIGEST
    name, _, slot = replica.rpartition(".")
    service = view.service_named(name)
    if service is None or not entry.anonymous_path or whole_number(slot) is None:
        return ""
    return kept_volume_name(service.id, service.name, int(slot), entry.anonymous_path)


def with_present_names(view: View, listing: Sequence[Snapshot]) -> list[Snapshot]:
    """Label other clusters' snapshots of anonymous volumes with their names here, which depend on the IDs of the services.

    A service that was removed and deployed again starts empty. So only each cluster's last volume at a path counts, and none
    does once this cluster has had another.
    """
    renamed = {entry: name for entry in listing if entry.anonymous_path and (name := present_name(view, entry))}
    given_up = {name for entry, name in renamed.items() if is_ours(view, entry) and volume_of(entry) != name}
    last = {(entry.cluster, renamed[entry]): volume_of(entry) for entry in sorted(renamed, key=lambda entry: entry.at)}
    labelled = []
    for entry in listing:
        name = renamed.get(entry, "")
        if name and name not in given_up and last[entry.cluster, name] == volume_of(entry):
            labelled.append(replace(entry, label=entry.label.replace(volume_of(entry), name)))
        else:
            labelled.append(entry)
    return labelled

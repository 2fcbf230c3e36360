"""Relates the snapshots in a backup target to this cluster: which are a volume's own, and which is its latest. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from stackd.api.views import rfc3339
from stackd.backup.histories import History, UntaggedSpan, newest_of_each_history
from stackd.backup.snapshots import GENERATION_TAG_PREFIX, NUMBER_TAG_PREFIX, SOURCE_TAG_PREFIX, Snapshot, restorable_snapshots
from stackd.base.errors import Refused
from stackd.engine.state.data_history import (
    data_history,
    undecided_volumes,
)
from stackd.engine.state.data_identity import (
    DataIdentity,
    ForeignBackup,
)
from stackd.engine.state.ownership import source_of
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.engine.state.volume_copies import (
    identity_of,
    new_lineage,
)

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
    users = sorted(
        filter(None, (view.service_named(one.service) for one in copy.holders)), key=lambda one: not one.settings.backup
    )
    source = f"{SOURCE_TAG_PREFIX}{source_of(view, users[0].stack) if users else copy.left_by}"
    return (*history_of(view, copy).tags, f"{GENERATION_TAG_PREFIX}{identity.generation}", *number, source)


def recorded_snapshot(copy: Volume, snapshots: Sequence[Snapshot]) -> Snapshot | None:
    """Return the snapshot that the cluster has recorded as a copy's last backup, if it is among `snapshots`."""
    return next((one for one in snapshots if copy.backup is not None and one.id == copy.backup.snapshot), None)


def own_snapshots(view: View, copy: Volume, snapshots: Sequence[Snapshot]) -> list[Snapshot]:
    """Return the snapshots that hold earlier states of a copy's data, the latest first. `snapshots` are sorted newest first."""
    present, *earlier = (history.select(snapshots) for history in _histories(view, copy))
    recorded = list(filter(None, [recorded_snapshot(copy, snapshots)]))
    if recorded and not recorded[0].cluster:  # before the upgrade, a move may have made a later one on another node
        recorded = [one for one in snapshots if not one.cluster and one.label == copy.name and _is_ours(view, one)] + recorded
    return list(dict.fromkeys((*present, *(one for history in earlier for one in history), *recorded)))


def latest_snapshot(view: View, name: str, copy: Volume | None, snapshots: Sequence[Snapshot]) -> Snapshot | None:
    """Return the snapshot that a restore uses by default, or None if there is none. `snapshots` are sorted newest first.

    That is the latest of the copy's own. A volume without any gets this cluster's latest, as after a release, or else that of
    the only other history. Raises Refused if that would be a guess.
    """
    present, *earlier = cluster_ids(view)
    if copy is not None and (own := own_snapshots(view, copy, snapshots)):
        latest = own[0]
        later = [one for one in snapshots if one.at > latest.at and one.label == latest.label and one not in own]
        # The volume may have been started again after the cluster backup.
        choices = [latest, *(one for one in later if latest.cluster != present and one.cluster in earlier)][:2]
        if latest.cluster == present and latest.position[0] == identity_of(copy).generation and latest.position[1]:
            choices += filter(None, [recorded_snapshot(copy, own[1:])])  # a clone may have made the latest
    elif ours := [one for one in snapshots if _is_ours(view, one)]:
        choices = list({one.label: one for one in reversed(ours)}.values())
    else:
        choices = newest_of_each_history([one for one in snapshots if one.cluster in earlier] or snapshots)
    if len(choices) > 1:
        listed = "; ".join(f"{one.id}, made on {one.node} at {rfc3339(one.at)}" for one in choices)
        raise Refused(
            "backup.snapshot.ambiguous",
            f"the snapshots of {name} belong to several histories, whose latest are {listed}",
            hint=f"choose one with --snapshot; `stackd volume snapshots {name}` lists all",
        )
    return next(iter(choices), None)


def _is_ours(view: View, snapshot: Snapshot) -> bool:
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
    for one in restorable_snapshots(snapshots):
        if not _is_ours(view, one):
            by_volume[one.volume].append(one)
    in_use = {(copy.name, identity_of(copy).lineage) for copy in view.volumes.values() if copy.holders}
    needed = {one.name for one in undecided_volumes(view)}
    return tuple(
        _summarize(name, found)
        for name, found in sorted(by_volume.items(), key=lambda item: (item[0] not in needed, item[0]))
        if not any((name, one.lineage) in in_use for one in found)
    )[:FOREIGN_MAX]


def _summarize(name: str, snapshots: list[Snapshot]) -> ForeignBackup:
    newest = {one.label: one for one in reversed(snapshots)}
    latest = (DataIdentity(lineage=one.lineage, generation=one.generation, backups=one.position[1]) for one in newest.values())
    return ForeignBackup(volume=name, at=snapshots[0].at, copies=len(newest.keys() - {name}) or 1, latest=tuple(latest))

"""Chooses the snapshot of a restore and checks its owner, for commands, controllers and `plan --rebuild` alike. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from stackd.api.views import rfc3339
from stackd.backup.histories import newest_of_each_history, without_continued_histories
from stackd.backup.pointers import current_snapshots, follow_pointers, is_pointer, owners_by_cluster, trial_snapshots
from stackd.backup.snapshots import Snapshot, short_id
from stackd.base.errors import Refused
from stackd.engine.state.limited_access import limits_of_authors
from stackd.engine.state.model import Service
from stackd.engine.state.sources.cluster_file_entries import managing_source
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import identity_of
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.manager.volumes.histories import cluster_ids, is_ours, later_trials, own_snapshots, pointer_of, recorded_snapshot
from stackd.manager.volumes.owners import environment_of, owner_digests

AMBIGUOUS = "backup.snapshot.ambiguous"


class Need(NamedTuple):
    """A volume that is to be restored.

    - `copy`: the copy whose data should come back, if the cluster has one.
    - `service`: the service that will start on the data, if there is no copy.
    - `snapshot`: the ID that a user gave or that the cluster has recorded, or "" for the current snapshot.
    - `is_unattended`, `is_limited`: nobody has asked for this restore, or a user who is limited to some stacks has.
    """

    volume: str
    copy: Volume | None = None
    service: Service | None = None
    snapshot: str = ""
    is_unattended: bool = False
    is_limited: bool = False


class Choice(NamedTuple):
    """A snapshot, and the last `generation` of its lineage. With `is_borrowed`, this cluster hasn't taken the volume over."""

    snapshot: Snapshot
    generation: int
    is_borrowed: bool


def choose_snapshot(view: View, need: Need, listing: Sequence[Snapshot]) -> Choice | None:
    """Return the snapshot to restore, or None if the target has none. `listing` has the volume's restorable snapshots, newest
    first, and its pointers. Raises Refused if the choice would be a guess, or needs a user with more rights.
    """
    snapshots = {one.id: one for one in listing if not is_pointer(one)}
    if need.snapshot:
        choices = [one for one in snapshots.values() if one.id.startswith(short_id(need.snapshot))][:1]
    elif not (choices := _own_choices(view, need, listing)) and not (need.copy and need.is_unattended):
        choices = _other_choices(view, need, listing)
    if not choices:
        return None
    hint = f"choose one with --snapshot; `stackd volume snapshots {need.volume}` lists all"
    if len(choices) > 1:
        made = (snapshots.get(one.id, one) for one in choices)
        listed = "; ".join(f"{one.id}, made on {one.node} at {rfc3339(one.at)}" for one in made)
        message = f"the snapshots of {need.volume} belong to several histories, whose latest are {listed}"
        raise Refused(AMBIGUOUS, message, hint=hint)
    (entry,) = choices
    if (snapshot := snapshots.get(entry.id)) is None:
        raise Refused("backup.snapshot.unknown", f"the current snapshot of {need.volume}, {entry.id}, was deleted", hint=hint)
    is_own = _is_own(view, entry) or any(own_snapshots(view, copy, [snapshot]) for copy in view.copies_of(need.volume))
    if need.is_limited and not is_own:
        message = f"cannot restore {need.volume}: another cluster made snapshot {snapshot.id}, and you are a limited user"
        raise Refused("api.access.denied", message, hint="ask an admin to restore it")
    if need.is_unattended and need.service is not None and (why := _why_attended(view, need.service, entry, listing)):
        raise Refused("backup.history.foreign", why)
    has_taken_over = any(_is_own(view, one) for one in set(listing) - trial_snapshots(listing))
    generation = max(one.generation for one in listing if one.lineage == snapshot.lineage)
    return Choice(snapshot, generation, is_borrowed=not (is_own or has_taken_over))


def _is_own(view: View, entry: Snapshot) -> bool:
    return entry.cluster in cluster_ids(view) or is_ours(view, entry)


def _own_choices(view: View, need: Need, listing: Sequence[Snapshot]) -> list[Snapshot]:
    """Return the current snapshot of a copy's own data, and a second one if that is in doubt."""
    if (copy := need.copy) is None:
        return []
    recorded = recorded_snapshot(copy, listing)
    if recorded is not None and copy.backup is not None and copy.backup.restored_as:  # the target may lack this pointer
        listing = [*listing, pointer_of(view, copy, recorded.label)]
    snapshots = follow_pointers(listing)
    if not (own := own_snapshots(view, copy, snapshots)):
        return []
    latest, (present, *earlier) = own[0], cluster_ids(view)
    later = [one for one in snapshots if one.at > latest.at and one.label == latest.label and one not in own]
    # The volume may have been started again after the cluster backup.
    choices = [latest, *(one for one in later if latest.cluster != present and one.cluster in earlier)][:2]
    if latest.cluster == present and latest.position[0] == identity_of(copy).generation and latest.position[1]:
        choices += filter(None, [recorded_snapshot(copy, own[1:])])  # a clone may have made the latest
    return [recorded] if len(choices) > 1 and need.is_unattended and recorded is not None else choices


def _other_choices(view: View, need: Need, listing: Sequence[Snapshot]) -> list[Snapshot]:
    """Return the current snapshot of each history that a volume without snapshots of its own could continue. This cluster's
    come first, then those of the clusters that it was restored from, then of those that it is a rebuild of, then all.
    """
    if ours := [one for one in listing if is_ours(view, one)]:
        return list({one.label: one for one in reversed(current_snapshots(ours))}.values())
    trials, later = trial_snapshots(listing), later_trials(view, listing)
    counted = [one for one in listing if one not in trials] or [one for one in listing if one not in later]
    earlier = [one for one in listing if _is_own(view, one)]
    rebuilt, owners = _rebuilt_clusters(view, need.service, counted), owners_by_cluster(counted)
    lineages = {one.lineage for one in counted if one.cluster in rebuilt}
    related = [one for one in counted if one.cluster in rebuilt or (one.cluster not in owners and one.lineage in lineages)]
    return newest_of_each_history(without_continued_histories(current_snapshots(earlier or related or counted)))


def _rebuilt_clusters(view: View, service: Service | None, listing: Sequence[Snapshot]) -> set[str]:
    digests = owner_digests(view, source_of(view, service.stack) if service is not None else "")
    return {cluster for cluster, owners in owners_by_cluster(listing).items() if not owners.isdisjoint(digests)}


def _why_attended(view: View, service: Service, entry: Snapshot, listing: Sequence[Snapshot]) -> str:
    """Return why a person has to decide whether a service starts on a snapshot, or ""."""
    source, snapshot = source_of(view, service.stack), next(one for one in listing if one.id == entry.id)
    if limits_of_authors(view, service.stack):
        return "a limited user may have named this volume, so an admin has to restore it"
    if snapshot.source is None:
        origin = "an earlier release"
    elif entry.source != source:
        origin = f"the source {entry.source}" if entry.source else "a stack that was deployed by hand"
    else:
        origin = "" if _is_own(view, entry) else _foreign_origin(view, service, entry, listing)
    if origin:
        return f"its snapshot {entry.id} comes from {origin}, so an admin has to restore it"
    if is_folder(entry.volume) and _is_own(view, entry):
        return "outside a rebuild, only an admin restores a host folder"
    if snapshot.dump is not None:
        return f"its snapshot {entry.id} has a dump that must be loaded, and its other files may be inconsistent"
    return ""


def _foreign_origin(view: View, service: Service, entry: Snapshot, listing: Sequence[Snapshot]) -> str:
    """Describe the cluster that made a snapshot, or return "" if this one is its rebuild."""
    if entry in trial_snapshots(listing):
        return "a rebuild whose backups were never resumed"
    if entry.cluster in owners_by_cluster(listing):
        is_rebuild = entry.cluster in _rebuilt_clusters(view, service, listing)
    else:  # stackd 1.1 recorded only the source's name, which the clusters of several environments share
        is_rebuild = managing_source(view) is not None or not environment_of(view, source_of(view, service.stack))
    return "" if is_rebuild else "another cluster, which isn't known to have had this one's recovery key and environment"

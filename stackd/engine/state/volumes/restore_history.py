"""Reads and updates what the cluster knows about restores of its state, and about other clusters' backups."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from msgspec.structs import replace

from stackd.engine.state.dirty import GLOBAL_MODES
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.status import Volume
from stackd.engine.state.values import PushedImage
from stackd.engine.state.values.data_identity import Candidacy, DataHistory, ForeignBackup, TargetSurvey
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_folders import backed_up_data
from stackd.engine.state.volumes.copies import identity_of, tracks_identity, unclaimed_copies
from stackd.spec.stack import BackupSettings

DECIDED_MAX = 500
"""Maximum number of volume names for which a user's decision is remembered. Beyond that, the oldest may be asked again."""


def data_history(view: View) -> DataHistory:
    return view.cluster.data_history if view.cluster is not None else DataHistory()


def update_data_history(draft: Draft, **changes: Any) -> None:
    if (cluster := draft.cluster) is not None:
        draft.put(replace(cluster, data_history=replace(cluster.data_history, **changes)))


def record_decision(draft: Draft, volume: str) -> None:
    """Record that a user has said which data a volume should have, so that it no longer waits for data from elsewhere."""
    if volume not in (decided := data_history(draft).decided):
        update_data_history(draft, decided=(*decided, volume)[-DECIDED_MAX:])


def is_image_lost(view: View, image: PushedImage) -> bool:
    """Return True if an image was pushed before the cluster was restored. A cluster backup contains no images."""
    return image.pushed_at < data_history(view).restored_at


def survey_of(view: View, target: str) -> TargetSurvey | None:
    return next((one for one in data_history(view).surveys if one.target == target), None)


def foreign_backup(view: View, volume: str, target: str) -> ForeignBackup | None:
    """Return what a target holds of other clusters under a volume's name, unless a user has already decided about it."""
    survey = survey_of(view, target)
    if survey is None or volume in data_history(view).decided:
        return None
    return next((one for one in survey.foreign if one.volume == volume), None)


def target_name(view: View, settings: BackupSettings) -> str:
    """Return the name of the existing target that a backup schedule writes to, or ""."""
    names = [one.name for one in (view.cluster.backup_targets if view.cluster else ()) if settings.to in ("", one.name)]
    return names[0] if len(names) == 1 else ""


class ScheduledVolume(NamedTuple):
    """The name of a volume, a service that backs it up, and the name of the target."""

    name: str
    service: Service
    target: str


def undecided_volumes(view: View) -> Iterator[ScheduledVolume]:
    """Yield the volumes with a backup schedule about whose data no user has decided."""
    if view.cluster is None or not view.cluster.backup_targets or not tracks_identity(view):
        return
    decided = set(data_history(view).decided)
    for service in (one.submitted for one in view.services.values() if not one.removing):
        settings = service.settings.backup
        if settings is not None and (row := view.specs.get(service.spec)) and (target := target_name(view, settings)):
            names = (
                name
                for name in backed_up_data(view, service.name, row.spec, service.settings)
                if name not in decided and "{{" not in name
            )
            yield from (ScheduledVolume(name, service, target) for name in names)


def is_new(view: View, volume: str) -> bool:
    """Return True if no replica has data in a volume, or has been given a node for it."""
    return not any(copy.holders for copy in view.copies_of(volume))


def awaited_backup(view: View, volume: ScheduledVolume) -> ForeignBackup | None:
    """Return the other cluster's backup that a new volume waits for. Each replica that had its own copy needs a restore."""
    foreign, settings = foreign_backup(view, volume.name, volume.target), volume.service.settings
    if foreign is None or not is_new(view, volume.name):
        return None
    replicas = len(view.nodes) if settings.mode in GLOBAL_MODES else max(1, settings.replicas)
    usable = sum(_is_up_to_date(copy, foreign) for copy in unclaimed_copies(view, volume.name))
    return foreign if usable < min(foreign.copies, replicas) else None


def _is_up_to_date(copy: Volume, backup: ForeignBackup) -> bool:
    """Return True if a copy was restored, or was found on a disk with at least the data of the backup."""
    own = identity_of(copy)
    return copy.candidacy is Candidacy.RESTORED or any(
        one.lineage == own.lineage and not one.follows(own) for one in backup.latest
    )


def awaits_survey(view: View, volume: ScheduledVolume) -> bool:
    """Return True if a volume is new, and its target hasn't been listed since its service was deployed."""
    survey = survey_of(view, volume.target)
    return is_new(view, volume.name) and (survey is None or survey.at < volume.service.updated_at)


def lacks_first_backup(view: View, copy: Volume) -> bool:
    """Return True if a copy in use has never been backed up. One from before the upgrade doesn't count: it is adopted."""
    is_adopted = 0 < copy.since < data_history(view).tagged_since
    return bool(copy.holders) and not is_adopted and (copy.backup is None or not copy.backup.at)

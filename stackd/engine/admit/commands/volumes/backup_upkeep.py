"""Keeps track of the pointers that backup targets still need, and of the work on targets that fails."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from stackd.engine.admit.inputs import ReportUpkeep
from stackd.engine.state.draft import Draft
from stackd.engine.state.volumes.restore_history import data_history, update_data_history

NAMES_MAX = 2000
"""Maximum length of each list. They are stored in the cluster record, and the oldest entries go first."""


def request_pointers(draft: Draft, volumes: Iterable[str] | None = None) -> None:
    """Note that the targets must be told the current snapshots of `volumes`, or of all volumes in use."""
    names = sorted({one.name for one in draft.volumes.values() if one.holders}) if volumes is None else volumes
    update_data_history(draft, unpublished=tuple(dict.fromkeys((*data_history(draft).unpublished, *names)))[-NAMES_MAX:])


def begin_trial(draft: Draft, volume: str) -> None:
    """Note that a volume gets another cluster's data. In a cluster without backups of its own, that is a rebuild."""
    history = data_history(draft)
    has_backups = any(one.identity is not None and one.identity.backups for one in draft.volumes.values())
    borrowed = tuple(dict.fromkeys((*history.borrowed, volume)))[-NAMES_MAX:]
    update_data_history(draft, borrowed=borrowed, is_trial=history.is_trial or not has_backups)


def end_trial(draft: Draft, volume: str) -> None:
    """Make this cluster's snapshots of a volume the current ones, and those of the volumes that it began itself."""
    history = data_history(draft)
    if history.is_trial:
        request_pointers(draft)
    request_pointers(draft, [volume])
    update_data_history(draft, borrowed=tuple(one for one in history.borrowed if one != volume), is_trial=False)


def record_upkeep(draft: Draft, given: ReportUpkeep) -> None:
    """Store or clear a failure. A volume stays unpublished if it was restored again while its pointer was written."""
    result, history = given.result, data_history(draft)
    failures = {(one.target, one.work, one.volume): one for one in history.upkeep_failures}
    known = failures.pop(key := (result.target, result.work, result.volume), None)
    if result.error:
        failures[key] = replace(result, since=known.since if known else draft.now, attempts=known.attempts + 1 if known else 1)
    if result.error or known:
        update_data_history(draft, upkeep_failures=tuple(failures.values())[-NAMES_MAX:])
    restored = {one.backup for one in draft.copies_of(result.volume) if one.holders and one.backup and one.backup.restored_as}
    if given.pointed_to and not result.error and restored <= set(given.pointed_to):
        update_data_history(draft, unpublished=tuple(one for one in history.unpublished if one != result.volume))

"""Chooses the snapshots that fit the target of a rollback with data. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from stackd.base.errors import Refused
from stackd.base.time import Instant
from stackd.engine.state.model import Revision
from stackd.engine.state.model.data_operations import Checkpoint, ReturningVolume, SavedVolume
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.records import releases_with
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import identity_of
from stackd.engine.state.volumes.stack_data import copies_in_use, stack_data

_BY_HAND = "roll back without --with-data, and choose a snapshot with `stackd volume snapshots` and `volume restore`"


def returning_volumes(view: View, target: Revision) -> dict[str, tuple[ReturningVolume, ...]]:
    """Return, by stack, the snapshots from the last time that an update replaced `target`. Raises Refused if one is lacking,
    because a later one would hold data that the revision may not understand.
    """
    deployment = _last_replaced(view, target)
    return _snapshots_after(view, deployment.stacks, deployment.created_at, target.label)


def volumes_of_release(view: View, history: Sequence[Release], stack: StackManifest) -> dict[str, tuple[ReturningVolume, ...]]:
    """Return `returning_volumes` for the release of one stack that has the content `stack`."""
    same = releases_with(view, history, stack)
    renewed = {one.number - 1 for one in same}
    replaced_at = max((one.replaced_at for one in same if one.number not in renewed), default=0)
    return _snapshots_after(view, (stack.name,), Instant(replaced_at - 1) if replaced_at else view.now, same[-1].label)


def _snapshots_after(view: View, stacks: Sequence[str], ran_at: Instant, label: str) -> dict[str, tuple[ReturningVolume, ...]]:
    if found := {stack: one for stack in stacks if (one := _checkpoint_after(view, stack, ran_at, label))}:
        return {stack: tuple(_returning(view, saved) for saved in one.saved) for stack, one in found.items()}
    message = f"cannot roll back data: no update since {label[:12]} has taken a snapshot (backup.before_update)"
    raise Refused("rollback.data.missing", message, hint=_BY_HAND)


def _last_replaced(view: View, target: Revision) -> Revision:
    """Return the last deployment of a commit that another one has followed.

    That passes over a revert which is still current.
    """
    stacks = set(target.stacks)
    related = [row for row in view.revisions.values() if row.source == target.source and not stacks.isdisjoint(row.stacks)]
    replaced_at = max((row.created_at for row in related if row.label != target.label), default=0)
    own = (row for row in related if row.label == target.label and row.created_at < replaced_at)
    return max(own, key=lambda row: row.created_at, default=target)


def _checkpoint_after(view: View, stack: str, ran_at: Instant, label: str) -> Checkpoint | None:
    first = next((one for one in stack_data(view, stack).checkpoints if one.at > ran_at), None)
    if first is not None and (first.since > ran_at or not first.saved):
        message = f"cannot roll back data: the snapshot of {stack} at {label[:12]} was not taken, or is not kept"
        raise Refused("rollback.data.missing", message, hint=_BY_HAND)
    return first


def _returning(view: View, saved: SavedVolume) -> ReturningVolume:
    if (copy := present_copy(view, saved)) is None:
        message = f"cannot roll back data: {saved.name} was released or replaced after snapshot {saved.snapshot}"
        raise Refused("rollback.data.missing", message, hint=_BY_HAND)
    return ReturningVolume(saved=saved, node_id=copy.node_id)


def present_copy(view: View, saved: SavedVolume) -> Volume | None:
    """Return the copy in use that continues the data of a snapshot, or None."""
    return next((copy for copy in copies_in_use(view, [saved.name]) if identity_of(copy).lineage == saved.lineage), None)

"""API representations of checkpoints, rollbacks with data and rehearsals, and the problems of drills."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from stackd.api.control.restores import DataRollbackView
from stackd.api.views import ProblemView, RehearsalView, SavedVolumeView, rfc3339
from stackd.base.time import HOUR, SECOND, Instant
from stackd.engine.slots.volumes.data_waits import running_migration
from stackd.engine.state.model import Revision
from stackd.engine.state.model.data_operations import (
    DataRollback,
    Rehearsal,
    RehearsalState,
    ReturningVolume,
    SavedVolume,
)
from stackd.engine.state.releases.stack_needs import needed_stacks_with_data
from stackd.engine.state.view import View
from stackd.engine.state.volumes.stack_data import active_rehearsal, stack_data, target_of
from stackd.manager.core.lookup import node_name
from stackd.manager.volumes.backups import names_for_replaced_data
from stackd.manager.volumes.drills import drill_due_at

OVERDUE = HOUR
"""Time after its scheduled start by which a drill must have begun."""


def saved_view(saved: SavedVolume) -> SavedVolumeView:
    return SavedVolumeView(volume=saved.name, target=saved.target, snapshot=saved.snapshot, at=rfc3339(saved.at))


def snapshots_before(view: View, revision: Revision) -> tuple[SavedVolumeView, ...]:
    """Return the snapshots that were taken for a revision, as far as they are kept."""
    checkpoints = (one for stack in revision.stacks for one in stack_data(view, stack).checkpoints)
    return tuple(saved_view(saved) for one in checkpoints if one.revision == revision.id for saved in one.saved)


def returning_view(view: View, volume: ReturningVolume) -> SavedVolumeView:
    kept = volume.kept or (next(names_for_replaced_data(view, volume.saved.name, volume.saved.snapshot)),)
    return replace(saved_view(volume.saved), kept=kept)


def data_rollback_view(view: View, rollback: DataRollback) -> DataRollbackView:
    target = target_of(view, rollback)
    stacks = target.stacks if isinstance(target, Revision) else rollback.stacks
    rows = (row for stack in stacks for row in view.services_of_stack(stack))
    return DataRollbackView(
        id=rollback.id,
        commit=target.label if target is not None else "",
        phase=rollback.phase.value,
        step=_step(view, rollback),
        error=rollback.error,
        volumes=tuple(returning_view(view, one) for one in rollback.volumes),
        services=tuple(sorted(row.name for row in rows if not (row.removing or row.iteration or row.stop))),
    )


def _step(view: View, rollback: DataRollback) -> str:
    if not rollback.is_active:
        return rollback.phase.value
    if volume := next((one for one in rollback.volumes if not one.kept), None):
        return f"downloading snapshot {volume.saved.snapshot} of {volume.saved.name}"
    job = running_migration(view, {one.saved.name for one in rollback.volumes})
    return f"waiting until {job.name} has ended" if job else "stopping the services and exchanging the data"


def rehearsal_view(view: View, one: Rehearsal) -> RehearsalView:
    """Return a rehearsal without its output."""
    return RehearsalView(
        id=one.id,
        stack=one.stack,
        copy=one.copy,
        ref=one.ref,
        commit=one.commit,
        is_drill=one.is_drill,
        principal=str(one.principal),
        state=one.state.value,
        message=one.message,
        exit_code=one.exit_code,
        node=node_name(view, one.node_id) if one.node_id else "",
        volumes=tuple(map(saved_view, one.volumes)),
        started_at=rfc3339(one.started_at),
        finished_at=rfc3339(one.finished_at),
        restore_seconds=(one.restored_at - one.started_at) / SECOND if one.restored_at else None,
        duration_seconds=(one.finished_at - one.started_at) / SECOND if one.finished_at else None,
        left_out=needed_stacks_with_data(view, one.stack),
    )


def drill_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    """Yield a problem for each stack with a schedule whose last drill didn't pass, or whose next is late."""
    running = active_rehearsal(view)
    for stack in view.stacks.values():
        if (due := drill_due_at(view, stack)) is None:
            continue
        if (last := stack.data.drill) is not None and last.state is not RehearsalState.PASSED:
            since, why = last.finished_at, last.message
            what = "has failed" if last.state is RehearsalState.FAILED else "could not run"
        elif now - due >= OVERDUE and (running is None or running.stack != stack.name):
            since, what, why = due, "is overdue", f"it was due at {rfc3339(due)}"
        else:
            continue
        yield ProblemView(
            level="act",
            kind="rehearsal",
            subject=stack.name,
            stack=stack.name,
            since=rfc3339(since),
            what=f"the restore drill of {stack.name} {what}",
            why=why,
            effect="its backups are not known to work",
            next=f"run `stackd rehearse {stack.name}`",
            remind_daily=True,
        )

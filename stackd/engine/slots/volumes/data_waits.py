"""The waits of services for a snapshot or a restore, and of those for running migrations (design/volumes)."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from stackd.engine.slots.jobs.attempts import is_protected, running_attempts
from stackd.engine.state.model import Service
from stackd.engine.state.model.data_operations import RollbackPhase
from stackd.engine.state.view import View
from stackd.engine.state.volumes.stack_data import active_rollback, stack_data, uses_data


class DataWait(NamedTuple):
    condition: str
    error: str


def find_data_wait(view: View, service: Service) -> DataWait | None:
    """Return the snapshot or restore that a service's queued version or first task waits for, or None."""
    rollback = active_rollback(view)
    if rollback is not None and rollback.phase is RollbackPhase.EXCHANGING:
        names = sorted({one.saved.name for one in rollback.volumes})
        if uses_data(view, service, names):
            error = rollback.error and f"{rollback.error}; to start on the present data, run `stackd rollback --cancel`"
            return DataWait(f"waits for the rollback of {', '.join(names)}", error)
    pending = stack_data(view, service.stack).pending
    if pending is not None and service.name in pending.waiting:
        error = pending.error and f"{pending.error}; to update without it, run `stackd backup skip {service.stack}`"
        return DataWait(f"waits for a snapshot of {', '.join(pending.volumes)}", error)
    return None


def running_migration(view: View, volumes: Collection[str]) -> Service | None:
    """Return a job that may be changing the data in `volumes` and must not be interrupted, or None."""
    jobs = (row for row in view.services.values() if is_protected(view, row) and uses_data(view, row, volumes))
    return next((job for job in jobs if any(running_attempts(view, job))), None)

"""The reasons for which a task may stay pending without using up its deployment's time."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain

from stackd.base.ids import TaskId
from stackd.engine.state.dirty import GLOBAL_MODES
from stackd.engine.state.model import Service, Task
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_scope import backed_up_data
from stackd.engine.state.volumes.missing_volumes import is_missing
from stackd.engine.state.volumes.restore_history import unsurveyed_target

VOLUME_UNDECIDED = "schedule.volume_undecided"
"""Reason code of a task that waits until a user chooses its data."""

VOLUME_UNCHECKED = "schedule.volume_unchecked"
"""Reason code of a task that waits until a backup target or a node has said which data it has, or until that is restored."""

VOLUME_MISSING = "schedule.volume_missing"
"""Reason code of a task whose external volume no node has. Unlike the waits for data, it fails the deployment."""

WRITER_LOST = "schedule.writer_lost"
"""Reason code of a database whose previous task may still be writing to a file server."""

NODE_AWAITED = "schedule.node_awaited"
"""Reason code of a task that may fit on a declared node which hasn't joined yet."""

DAEMON_SILENT = "schedule.daemon_silent"
"""Reason code of a task that would be cut off from a live host whose daemon is stopped or hangs."""

MIRROR_BUSY = "schedule.mirror_busy"
"""Reason code of a task whose mirror is being created, filled, checked or switched over."""

MIRROR_UNAVAILABLE = "schedule.mirror_unavailable"
"""Reason code of a task whose mirror can't be created, or has no copy that may serve."""

EXCUSED = (DAEMON_SILENT, VOLUME_UNDECIDED, VOLUME_UNCHECKED, NODE_AWAITED, MIRROR_BUSY)


def has_excused_wait(view: View, service: Service) -> bool:
    """Return True if a task of the service waits for one of the EXCUSED reasons, and not because of an error."""
    return any(reason in EXCUSED for reason in _reasons(view, service)) and not has_data_error(view, service)


def has_data_error(view: View, service: Service) -> bool:
    """Return True if a task of the service waits for a volume that should be restored, but can't be."""
    row = view.specs.get(service.spec) if VOLUME_UNDECIDED in _reasons(view, service) else None
    if row is None:
        return False
    if unsurveyed_target(view, service):
        return True
    return any(is_missing(view, name) for name in backed_up_data(view, service.name, row.spec, service.settings))


def _reasons(view: View, service: Service) -> Iterator[str]:
    replacing = (task.id for task in view.transitioning_tasks(service.id))  # a global task has its node from the start
    keys = chain(view.keys(Task, f"unplaced:{service.id}"), replacing if service.settings.mode in GLOBAL_MODES else ())
    return (view.status_of(TaskId(key)).reason for key in keys)

"""The reasons for which a task may stay pending without using up its deployment's time."""

from __future__ import annotations

from stackd.base.ids import TaskId
from stackd.engine.state.model import Service, Task
from stackd.engine.state.view import View

VOLUME_UNDECIDED = "schedule.volume_undecided"
"""Reason code of a task that waits until a user chooses its data."""

VOLUME_UNCHECKED = "schedule.volume_unchecked"
"""Reason code of a task that waits until a backup target or a node has said which data it has, or until that is restored."""

NODE_AWAITED = "schedule.node_awaited"
"""Reason code of a task that may fit on a declared node which hasn't joined yet."""

EXCUSED = (VOLUME_UNDECIDED, VOLUME_UNCHECKED, NODE_AWAITED)


def has_excused_wait(view: View, service: Service) -> bool:
    """Return True if a task of the service waits for its data or a declared node, which says nothing about the release."""
    return any(view.status_of(TaskId(key)).reason in EXCUSED for key in view.keys(Task, f"unplaced:{service.id}"))

"""Keeps what a rehearsal's tasks print out of their statuses, and so out of every view and event that is made from those."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Task
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.volumes.stack_data import has_private_output, latest_rehearsal

_WITHHELD = "only admins see the output of a rehearsal"


def withhold_output(draft: Draft, task: Task, reported: TaskStatus) -> TaskStatus:
    """Return the status to store. The last output of a copy's task goes to its rehearsal, where only admins can read it."""
    if (rehearsal := latest_rehearsal(draft)) is None:
        return reported
    if (service := draft.services.get(task.service_id)) is None or not has_private_output(draft, service.stack):
        return reported
    error = "" if reported.state is TaskState.REJECTED else reported.error  # it quotes the health check of a task that ran
    lines = tuple(filter(None, (error, reported.failed_check, *reported.last_lines)))
    is_current = rehearsal.copy == service.stack and not rehearsal.finished_at
    if draft.cluster is not None and is_current and lines and (is_terminal(reported.state) or not rehearsal.output):
        draft.put(replace(draft.cluster, rehearsal=replace(rehearsal, output=(f"{service.name}:", *lines))))
    return replace(
        reported, error=_WITHHELD if error else reported.error, failed_check=reported.failed_check and _WITHHELD, last_lines=()
    )

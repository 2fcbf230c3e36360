"""The two facts about a task's program: that it has run, and that it may have run. No I/O.

A rule that reports progress asks `has_run`. A rule that protects data asks `may_have_run`, as a report can be late or lost.
"""

from __future__ import annotations

from stackd.engine.slots.slots import Slot
from stackd.engine.state.model import Task
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.view import View


def was_refused(status: TaskStatus) -> bool:
    """Return True if a task has ended because its node couldn't prepare it, or couldn't execute its program."""
    return status.state is TaskState.REJECTED or status.never_ran


def has_run(status: TaskStatus) -> bool:
    """Return True if a task's node has reported a sign of its program."""
    if was_refused(status):
        return False
    if status.running_at or status.checked_since:
        return True
    if status.state is TaskState.STARTING:  # a node reports this state before it starts the program
        return bool(status.pid)
    return status.exit_code is not None or status.listeners is not None


def may_have_run(view: View, task: Task) -> bool:
    """Return True unless a task's program is known not to have run, and can't start before a new decision reaches its node."""
    status = view.status_of(task.id)
    if was_refused(status):
        return False
    if has_run(status):
        return True
    if is_terminal(status.state):  # the node of a task that it has stopped would have reported an exit code
        return status.state is not TaskState.SHUTDOWN
    if status.state >= TaskState.STARTING:
        return True
    is_due = task.desired in (TaskState.RUNNING, TaskState.COMPLETE)
    return is_due and bool(task.node_id) and not status.lacks_image


def last_started(view: View, slot: Slot) -> Task | None:
    """Return a replica's newest task that may have run."""
    return next((task for task in reversed(slot.tasks) if may_have_run(view, task)), None)

"""The commands that only record an audit event."""

from __future__ import annotations

from stackd.base.ids import TaskId
from stackd.base.records import Record
from stackd.engine.state.values import Principal


class RecordTaskAction(Record):
    """Command to record an audit event for an `exec` or another request to a task. It carries a description of the action."""

    task: TaskId
    deed: str
    principal: Principal


class RecordAction(Record):
    """Command to record an audit event for a user action that does not otherwise change the cluster state."""

    kind: str
    subject: str
    message: str
    principal: Principal

"""The nodes that send connections to tasks on others, and how far each has followed what it was told. Pure.

A task ends without losing a request if things happen in this order:

1. an entry of the log says that it is to stop; others of its service run and take its clients
2. every node of the audience has that in its kernel, and says so
3. the task's own node hears that it is to stop: it leads no new connection there, waits for those that are open, and stops it

What sends connections is a node's kernel, with or without a daemon. So a node that is out of touch goes on as it was told
last, and is waited for like any other. One that is down is not, and one that has used up the patience only once it is back.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping

from stackd.base.ids import NodeId, ServiceId, TaskId
from stackd.engine.state.model import Task
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.view import View


class Confirmations:
    """How far one node is: which entries of the log it has been told of, and what of that is in its kernel."""

    def __init__(self) -> None:
        self._noted = 0
        self._confirmed = -1
        self._sent: dict[int, int] = {}
        self._number = 0

    def note(self, index: int) -> None:
        """The entry `index` has changed something that the node has to be told."""
        self._noted = index

    def send(self) -> int:
        """All that was noted is about to be sent; the number that the node will confirm."""
        self._number += 1
        self._sent[self._number] = self._noted
        return self._number

    def confirm(self, number: int) -> None:
        for one in [one for one in self._sent if one <= number]:
            self._confirmed = max(self._confirmed, self._sent.pop(one))

    @property
    def is_behind(self) -> bool:
        """Whether something was noted that hasn't been sent."""
        return self._noted > max(self._confirmed, *self._sent.values(), 0)

    @property
    def settled(self) -> float:
        """Everything up to this entry is in the node's kernel; -1 as long as it hasn't confirmed what it was told first."""
        return math.inf if self._confirmed >= self._noted else self._confirmed


Present = Mapping[NodeId, Confirmations]
"""The nodes of the audience that are in touch."""


class Audience:
    """What is to be known beside those that are in touch."""

    def __init__(self) -> None:
        self._away: set[NodeId] = set()
        self._late: set[NodeId] = set()

    def leave(self, node_id: NodeId) -> None:
        """The node is out of touch; its kernel goes on as it is."""
        self._away.add(node_id)

    def come(self, node_id: NodeId) -> None:
        """The node is in touch again; what it has confirmed says how far it is."""
        self._away.discard(node_id)

    def drop(self, node_id: NodeId) -> None:
        """The node is down, or was removed: it is waited for no more."""
        self._away.discard(node_id)
        self._late.discard(node_id)

    def is_several(self, present: Present) -> bool:
        """Whether there is more than one. One alone hears of everything in its order."""
        return len(self._away | present.keys()) > 1

    def settled(self, present: Present) -> float:
        """The entry up to which all have followed."""
        self._late -= {node for node, one in present.items() if one.settled == math.inf}
        if self._away - self._late:
            return -1
        return min((one.settled for node, one in present.items() if node not in self._late), default=math.inf)

    def give_up(self, present: Present, index: int) -> set[NodeId]:
        """Wait no more for those that haven't followed up to this entry, until they have caught up; who that is."""
        late = self._away | {node for node, one in present.items() if one.settled < index}
        news = late - self._late
        self._late |= late
        return news


def served_by_others(view: View, stopping: Iterable[Task]) -> list[TaskId]:
    """Of tasks that are to stop, those that may have clients, and whose clients others can take."""
    relieved: dict[ServiceId, bool] = {}
    found = []
    for task in stopping:
        row = view.specs.get(task.spec)
        if not task.attachments and (row is None or not row.spec.ports):
            continue
        if task.service_id not in relieved:
            relieved[task.service_id] = any(_goes_on(view, other) for other in view.each_task_of_service(task.service_id))
        if relieved[task.service_id]:
            found.append(task.id)
    return found


def is_to_end(view: View, task: Task) -> bool:
    """Whether it runs, and is to stop."""
    return task.desired > TaskState.COMPLETE and view.status_of(task.id).state is TaskState.RUNNING


def _goes_on(view: View, task: Task) -> bool:
    return task.desired <= TaskState.COMPLETE and view.status_of(task.id).state is TaskState.RUNNING

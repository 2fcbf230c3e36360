"""Has nodes look for data in running tasks now, because a planned step is about to replace them (design/volumes).

Routine scans can be a minute old. A node reports what it finds in the task's status, as always, and its response only says what
to wait for. So no response can overwrite a newer status. Without an answer in time, the last finding stands.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Iterable

from stackd.api.agent.layers import LOOK_SECONDS, LookRequest, TaskFinding
from stackd.api.agent.messages import LOOK_AT_TASKS
from stackd.base.errors import Unavailable
from stackd.base.ids import NodeId, TaskId
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeState
from stackd.engine.state.values.layers import NAMES_DATABASES_LEVEL
from stackd.engine.state.view import View
from stackd.manager.dispatcher.session import SessionLookup

log = logging.getLogger(__name__)

LIMIT_SECONDS = LOOK_SECONDS + 1
"""Time for one node's look and for storing its findings. A step is never delayed for longer."""

STORE_POLL_SECONDS = 0.005


class FreshLook:
    """Brings the cluster's findings about some tasks up to date."""

    def __init__(self, view: Callable[[], View], session_of: SessionLookup) -> None:
        self._view = view
        self._session_of = session_of

    async def at(self, tasks: Iterable[Task]) -> None:
        """Ask the nodes of those `tasks` that run, all at once. Return when their findings are stored, or the time is up."""
        by_node = _running_by_node(self._view(), tasks)
        if by_node:
            await asyncio.gather(*map(self._ask, by_node, by_node.values(), strict=True))

    async def _ask(self, node_id: NodeId, tasks: list[TaskId]) -> None:
        try:
            async with asyncio.timeout(LIMIT_SECONDS):
                report = await self._session_of(node_id).queries.ask(LOOK_AT_TASKS, LookRequest(tasks=tuple(tasks)))
                for finding in report.findings:
                    while not _is_stored(self._view(), finding):
                        await asyncio.sleep(STORE_POLL_SECONDS)
        except (Unavailable, TimeoutError) as error:
            log.info("going by the last findings about a node's tasks: node=%s reason=%s", node_id, str(error) or "timed out")


def _running_by_node(view: View, tasks: Iterable[Task]) -> dict[NodeId, list[TaskId]]:
    by_node = defaultdict(list)
    for task in {task.id: task for task in tasks}.values():
        if task.iteration or view.status_of(task.id).state is not TaskState.RUNNING:
            continue
        node = view.node_statuses.get(task.node_id)
        if node is not None and node.state is NodeState.READY and LOOK_AT_TASKS.is_supported(node.description.features):
            by_node[task.node_id].append(task.id)
    return by_node


def _is_stored(view: View, finding: TaskFinding) -> bool:
    status = view.statuses.get(finding.task)
    if status is None or status.state is not TaskState.RUNNING:
        return True  # the report of its end has a later finding
    if not set(status.data).issuperset(finding.data):
        return False
    if not view.supports(NAMES_DATABASES_LEVEL):
        return [folder.path for folder in status.outside_data] == [folder.path for folder in finding.outside_data]
    return (status.outside_data, status.has_other_files) == (finding.outside_data, finding.has_other_files)

"""Checks that tasks are evicted from a node whose Docker Engine is down. It observes the host, not the agent's reports."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping

from stackd.base.ids import NodeId
from stackd.engine.state.model import Task
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.store import Changes
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability, NodeState
from stackd.engine.state.view import View
from tests.support.simulator.host import FakeHost

EVICTION_DEADLINE_SECONDS = 60.0
"""Deadline for evicting tasks after a Docker Engine failure, whatever other faults occur.

The failure alone takes 15 s to detect. A new leader waits 30 s for a silent node, and only then finds that its agent is alive.
"""


class EngineFailureChecker:
    """Checks task eviction after Docker Engine failures on `hosts`. `findings` lists the violations."""

    def __init__(self, hosts: Mapping[NodeId, FakeHost]) -> None:
        self.findings: list[str] = []
        self._hosts = hosts
        self._leader_since = 0.0
        self._others_since: dict[NodeId, float] = {}

    def reset_deadline(self) -> None:
        """Restart the time limit within which tasks must be moved off a node whose Docker Engine has failed. Call this after
        the leader's Raft log was full, because it could not move tasks then.
        """
        self._leader_since = asyncio.get_running_loop().time()

    def observe(self, _past: View, present: View, changes: Changes) -> None:
        now = asyncio.get_running_loop().time()
        if any(isinstance(row, NodeStatus) and row.state is NodeState.UNKNOWN for row in changes.puts):
            self._leader_since = now
        for node_id, host in self._hosts.items():
            if not _has_other_usable_node(present, node_id):
                self._others_since[node_id] = now
            since = max(host.engine_dead_since, self._leader_since, self._others_since.get(node_id, 0.0))
            if not host.engine_up and now - since > EVICTION_DEADLINE_SECONDS:
                for task in _unevicted_tasks(present, node_id):
                    self.findings.append(
                        f"{now:.1f} s: {task.id} stays on {host.hostname}, whose Docker Engine failed at {since:.1f} s"
                    )


def _has_other_usable_node(view: View, node_id: NodeId) -> bool:
    return any(
        status.id != node_id
        and status.state is NodeState.READY
        and status.description.executors
        and (node := view.nodes.get(status.id)) is not None
        and node.availability is Availability.ACTIVE
        for status in view.node_statuses.values()
    )


def _unevicted_tasks(view: View, node_id: NodeId) -> Iterator[Task]:
    """Yield the tasks that are still assigned to a node whose Docker Engine has failed, although they could have been moved
    elsewhere.
    """
    for task in view.tasks_of_node(node_id):
        service, spec = view.services.get(task.service_id), view.specs.get(task.spec)
        is_free = service is not None and not service.frozen and spec is not None and not spec.spec.fence
        is_there = TaskState.ASSIGNED <= view.status_of(task.id).state <= TaskState.RUNNING
        if is_free and is_there and task.slot and task.desired <= TaskState.COMPLETE:
            yield task

"""Failure detection for nodes: reports a node as disconnected when its agent's session ends, and as down after a grace period.

This module only measures silence. The orchestration engine decides what happens to the tasks of a down node. Heartbeats are not
stored, so a new leader gives every node twice the grace period, because agents must first find that leader. A manager node that
Raft cannot reach either gets only the normal grace period. The leader's own pauses extend every grace period.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass

from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import ReportNode
from stackd.engine.state.values import NodeState
from stackd.manager.core.interfaces import Submit
from stackd.manager.dispatcher.pauses import Pauses
from stackd.manager.dispatcher.restarts import RESTART_SECONDS

log = logging.getLogger(__name__)


HEARTBEAT_FAILURE = "heartbeat failure"

RETRY_SECONDS = 1.0
"""Delay before retrying when a node's disconnected or down state could not be stored."""

NodeProbe = Callable[[NodeId], Awaitable[bool]]


@dataclass(slots=True)
class _Absence:
    """A node whose agent is not connected. `since` and `deadline` are event loop times; after the deadline the node is marked
    down.

    `reason` is the disconnect message that has not been stored yet. With `is_written_off`, the node is already stored as down
    without an answer, and gets one last probe.
    """

    since: float
    reason: str
    deadline: float
    is_written_off: bool = False


class Liveness:
    """Tracker of disconnected nodes. A node is down after `grace_seconds` without a session. While its host answers, that is
    probed again after each such period. A node for which `is_restarting` holds gets further periods, up to `RESTART_SECONDS`.
    """

    def __init__(
        self, submit: Submit, grace_seconds: float, pauses: Pauses, host_answers: NodeProbe, is_restarting: NodeProbe
    ) -> None:
        self._is_restarting = is_restarting
        self._host_answers = host_answers
        self._submit = submit
        self._pauses = pauses
        self._grace_seconds = grace_seconds
        self._absent: dict[NodeId, _Absence] = {}
        self._changed = asyncio.Event()

    def expect(self, nodes: Iterable[NodeId]) -> None:
        """Start the timers that mark these nodes as down unless they connect to this newly elected leader. They get twice the
        usual grace period, because they must first find the leader.
        """
        for node_id in nodes:
            self._mark_absent(node_id, "", 2 * self._grace_seconds)

    def unreachable(self, node_id: NodeId) -> None:
        """Mark a disconnected manager node as down after the normal grace period, instead of the doubled one that follows an
        election. Raft cannot reach it either, so its agent is not merely looking for the new leader.
        """
        absence = self._absent.get(node_id)
        if absence is not None and absence.deadline > absence.since + self._grace_seconds:
            absence.deadline = absence.since + self._grace_seconds
            self._changed.set()

    def opened(self, node_id: NodeId) -> None:
        """Record that a node has opened a session."""
        self._absent.pop(node_id, None)

    def lost(self, node_id: NodeId, reason: str, heard_at: float) -> None:
        """Record that a node's agent has disconnected, so that the node is marked down unless it reconnects within the grace
        period.

        The period starts at `heard_at`, the event loop time of the agent's last message, so that detecting a broken connection
        late does not extend it. With a `reason`, the node is shown as disconnected meanwhile.
        """
        self._mark_absent(node_id, reason, self._grace_seconds, heard_at)

    async def run(self) -> None:
        """Report disconnected and down nodes until cancelled."""
        while True:
            self._changed.clear()
            try:
                absent = dict(self._absent)
                due = [node_id for node_id, absence in absent.items() if self._due_at(absence) <= self._now()]
                for node_id, absence in absent.items():
                    await self._report_disconnected(node_id, absence)
                await asyncio.gather(*(self._extend_for_restart(node_id, absent[node_id]) for node_id in due))
                due = [node_id for node_id in due if self._due_at(absent[node_id]) <= self._now()]
                for node_id, answers in zip(due, await asyncio.gather(*map(self._host_answers, due)), strict=True):
                    await self._report_down(node_id, absent[node_id], host_answers=answers)
            except StackdError as error:
                log.info("failed to report node states, retrying: error=%s", error)
                await asyncio.sleep(RETRY_SECONDS)
                continue
            await self._wait_for_next()

    async def _extend_for_restart(self, node_id: NodeId, absence: _Absence) -> None:
        limit = absence.since + RESTART_SECONDS
        if absence.deadline < limit and await self._is_restarting(node_id):
            absence.deadline = min(self._now() + self._grace_seconds, limit)

    async def _report_disconnected(self, node_id: NodeId, absence: _Absence) -> None:
        if absence.reason and self._absent.get(node_id) is absence:
            await self._submit(ReportNode(id=node_id, state=NodeState.DISCONNECTED, message=absence.reason))
            absence.reason = ""

    async def _report_down(self, node_id: NodeId, absence: _Absence, *, host_answers: bool) -> None:
        """Store that a node is down. If it reconnects meanwhile, its registration is applied afterwards and wins."""
        if self._absent.get(node_id) is absence and (host_answers or not absence.is_written_off):
            await self._submit(
                ReportNode(id=node_id, state=NodeState.DOWN, message=HEARTBEAT_FAILURE, host_answers=host_answers)
            )
        if self._absent.get(node_id) is absence:
            del self._absent[node_id]
            if host_answers:
                self._mark_absent(node_id, "", self._grace_seconds)
            elif not absence.is_written_off:
                self._mark_absent(node_id, "", 0)
                self._absent[node_id].is_written_off = True

    async def _wait_for_next(self) -> None:
        next_at = min(map(self._due_at, self._absent.values()), default=None)
        try:
            async with asyncio.timeout_at(next_at):
                await self._changed.wait()
        except TimeoutError:
            return

    def _due_at(self, absence: _Absence) -> float:
        return absence.deadline + self._pauses.seconds_since(absence.since)

    def _mark_absent(self, node_id: NodeId, why: str, grace_seconds: float, since: float | None = None) -> None:
        since = self._now() if since is None else since
        self._absent[node_id] = _Absence(since, why, since + grace_seconds)
        self._changed.set()

    def _now(self) -> float:
        return asyncio.get_running_loop().time()

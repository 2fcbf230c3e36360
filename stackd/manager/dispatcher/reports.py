"""Turns what one agent reports about its node and its tasks into inputs of the writer loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from stackd.api.agent.messages import Heartbeat, Hello
from stackd.api.rpc.coalesce import CoalescingQueue
from stackd.base.errors import Unavailable
from stackd.base.ids import TaskId
from stackd.base.time import DAY, HOUR, MINUTE, Duration, Instant
from stackd.base.versions import describe_outdated, is_supported
from stackd.engine.admit.inputs import RegisterNode, ReportCopies, ReportTasks, ReportVolumes
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.values import HOST_SHUTDOWN, NodeCertificate, NodeCondition, NodeDescription
from stackd.engine.state.values.data_identity import AgentHost
from stackd.manager.core.interfaces import Submit

REPORTS_PER_ENTRY = 200
"""Maximum number of task statuses per submission, which keeps log entries small."""

OVERLOAD_SECONDS = 0.5
"""Delay before status reports are resubmitted to an overloaded manager."""

Now = Callable[[], Instant]
"""Returns the time on this manager's wall clock."""

CLOCK_SKEW_THRESHOLDS = ((Duration(DAY), "a day"), (Duration(HOUR), "an hour"), (Duration(MINUTE), "a minute"))
"""Clock skew thresholds for warning the user. They are coarse so that the warning does not change with every heartbeat. Skew
does not affect scheduling, because it is unknown which of the two clocks is wrong.
"""


def node_warning(message: Hello | Heartbeat, now: Now | None) -> str:
    """Return the warning to show for a node that is otherwise working: any clock difference from the leader, and any warning in
    the agent's message.
    """
    off = message.at - now() if message.at and now is not None else 0
    skew = describe_skew(off)
    return "; ".join(filter(None, (f"its clock is {skew} the leader's" if skew else "", message.remark)))


def describe_skew(offset_ns: int) -> str:
    """Return a phrase such as "more than a day behind" for a clock's offset from another, or "" if that is small."""
    size = next((words for least, words in CLOCK_SKEW_THRESHOLDS if abs(offset_ns) >= least), "")
    where = "ahead of" if offset_ns > 0 else "behind"
    return f"more than {size} {where}" if size else ""


def node_condition(version: str, reported: NodeCondition | None) -> NodeCondition | None:
    """Return the condition that keeps new tasks off a node, given what its agent of `version` has reported.

    That of an outdated node never counts as lasting. Its tasks would be replaced, and it would not be told to stop them. A host
    that shuts down stops them by itself.
    """
    if is_supported(version) or reported == HOST_SHUTDOWN:
        return reported
    return NodeCondition(reason=describe_outdated("it", version))


def host_of(hello: Hello, address: str) -> AgentHost:
    return AgentHost(boot=hello.description.boot, address=address, hostname=hello.description.hostname)


class NodeReports:
    """The latest reports of one agent, starting with its `hello` from `address`. `on_description` is called when the node's
    description changes.
    """

    def __init__(
        self,
        hello: Hello,
        address: str,
        submit: Submit,
        now: Now | None,
        on_description: Callable[[NodeDescription], None],
    ) -> None:
        self.node_id = hello.node_id
        self.host = host_of(hello, address)
        self.version = hello.version
        self._submit = submit
        self._now = now
        self._on_description = on_description
        self._description = hello.description
        self._trouble = node_condition(hello.version, hello.trouble)
        self._warning = node_warning(hello, now)
        self._is_daemon_stopping = False
        self._describe_again = False
        self._statuses = CoalescingQueue[TaskId, TaskStatus]()

    def features(self) -> tuple[str, ...]:
        """Return the features that the agent advertises now. They can change during a session."""
        return self._description.features

    def register_again(self) -> None:
        """Store the node's description again. After all managers are upgraded, the cluster may accept fields that it
        dropped before.
        """
        self._describe_again = True
        self._statuses.wake()

    def on_status(self, status: TaskStatus) -> None:
        """Queue a task's status, in place of any that still waits."""
        self._statuses.put(status.id, status)

    async def on_volumes_removed(self, names: tuple[str, ...]) -> None:
        await self._submit(ReportVolumes(node_id=self.node_id, removed=names))

    async def on_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Store a heartbeat's volumes, and any new description, certificate, problem or warning.

        A node with a persistent problem is submitted again at every heartbeat, because how the problem is treated also depends
        on the other nodes.
        """
        if heartbeat.volumes is not None:
            await self._submit(ReportCopies(node_id=self.node_id, found=heartbeat.volumes))
        before = self._trouble, self._warning, self._is_daemon_stopping
        self._trouble = node_condition(self.version, heartbeat.trouble)
        self._warning = node_warning(heartbeat, self._now)
        self._is_daemon_stopping = heartbeat.is_daemon_stopping
        has_changed = before != (self._trouble, self._warning, self._is_daemon_stopping)
        must_register = heartbeat.description is not None or heartbeat.certificate is not None or has_changed
        if must_register or (self._trouble is not None and self._trouble.lasting):
            await self._describe(heartbeat.description or self._description, heartbeat.certificate)

    async def run(self) -> None:
        """Store the agent's task status reports in the cluster state, one batch at a time. Also store the node's description
        again when `register_again` asks for it.
        """
        while True:
            batch = await self._statuses.take(REPORTS_PER_ENTRY)
            if self._describe_again:
                self._describe_again = False
                await self._describe(self._description, None)
            if batch:
                await self._submit_reports(ReportTasks(node_id=self.node_id, statuses=batch))

    async def _describe(self, description: NodeDescription, certificate: NodeCertificate | None) -> None:
        if description != self._description:
            self._description = description
            self._on_description(description)
        await self._submit(
            RegisterNode(
                id=self.node_id,
                description=description,
                address=self.host.address,
                certificate=certificate,
                version=self.version,
                trouble=self._trouble,
                remark=self._warning,
                is_daemon_stopping=self._is_daemon_stopping,
            )
        )

    async def _submit_reports(self, reports: ReportTasks) -> None:
        while True:
            try:
                await self._submit(reports)
                return
            except Unavailable:
                await asyncio.sleep(OVERLOAD_SECONDS)

"""A session with one agent.

Three tasks share the stream and end together: receiving, sending, and submitting status reports to the writer loop. Each batch
accumulates while the previous batch is in flight. Any error ends the session, and the agent then opens a new one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence, Set
from typing import Any, NoReturn, TypeVar, assert_never

from stackd.api.agent.logs import LogLookup, LogResults, LogSearch
from stackd.api.agent.messages import (
    CLUSTER_NETWORKS_FEATURE,
    COLLECTS_IMAGES_FEATURE,
    INGRESS_FEATURE,
    OVERLAY_FEATURE,
    REMOVES_VOLUMES,
    ROUTE_RULES_FEATURE,
    ROUTING_MESH_FEATURE,
    CommandInput,
    CommandOutput,
    CommandRequest,
    FromAgent,
    FromManager,
    Heartbeat,
    Hello,
    LeaseRenewal,
    LogBlock,
    LogChunk,
    LogRequest,
    NetworkBarrier,
    NetworkBarrierAck,
    NetworkReport,
    NetworkStatusRequest,
    NodeConfig,
    RemoveVolumes,
    RetainedImages,
    SwarmMigrationRequest,
    SwarmMigrationResponse,
    TaskReports,
    VolumesRemoved,
    Welcome,
)
from stackd.api.agent.usage import UsageReport, UsageRequest
from stackd.api.agent.volumes import VolumeReport, VolumeRequest
from stackd.api.control.swarm_migration import SwarmRequest, SwarmView
from stackd.api.rpc.coalesce import CoalescingQueue
from stackd.api.rpc.stream import Stream, StreamClosed
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import NodeId, TaskId
from stackd.base.time import DAY, HOUR, MINUTE, Duration, Instant
from stackd.engine.admit.data_inputs import (
    ReportCopies,
)
from stackd.engine.admit.inputs import RegisterNode, ReportTasks, ReportVolumes
from stackd.engine.state.data_identity import (
    AgentHost,
)
from stackd.engine.state.model import Node
from stackd.engine.state.node_features import LEVEL_6_SPECS
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.values import NodeCertificate, NodeDescription
from stackd.manager.core.faults import FaultLog, Work
from stackd.manager.core.interfaces import Submit
from stackd.manager.dispatcher.assignments import NodeAssignments
from stackd.manager.dispatcher.exec_streams import ExecStreams
from stackd.manager.dispatcher.feeds import Feed, IngressFeed, NetworkFeed, RoutingMeshFeed
from stackd.manager.dispatcher.liveness import HEARTBEAT_FAILURE
from stackd.manager.dispatcher.log_streams import LogStreamTable
from stackd.manager.dispatcher.requests import RequestTable
from stackd.manager.dispatcher.volume_streams import VolumeOperations
from stackd.manager.ingress.routes import RouteTable
from stackd.manager.networks.acks import NodeAcks
from stackd.manager.networks.node_updates import NodeNetworkUpdates
from stackd.manager.networks.routing_mesh import MeshPorts
from stackd.net.desired_state import DesiredNetworks, NetworkObservation

C = TypeVar("C")

REPORTS_PER_ENTRY = 200
"""Maximum number of task statuses per submission, which keeps log entries small."""

OVERLOAD_SECONDS = 0.5
"""Delay before status reports are resubmitted to an overloaded manager."""

SWARM_STEP_TIMEOUT_SECONDS = 30.0
"""Time that a node's Docker Engine may take for one request of a migration from Docker Swarm."""

ROUTING_FEATURES = frozenset({OVERLAY_FEATURE, ROUTING_MESH_FEATURE})
"""Agent capabilities that let a node route connections to tasks on other nodes."""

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
    size = next((words for least, words in CLOCK_SKEW_THRESHOLDS if abs(off) >= least), "")
    where = "ahead of" if off > 0 else "behind"
    return "; ".join(filter(None, (f"its clock is more than {size} {where} the leader's" if size else "", message.remark)))


def host_of(hello: Hello, address: str) -> AgentHost:
    return AgentHost(boot=hello.description.boot, address=address, hostname=hello.description.hostname)


class HeartbeatFailure(StackdError):
    """The agent has sent nothing, not even a heartbeat, for so long that its node counts as down."""

    def __init__(self) -> None:
        super().__init__("manager.session.silent", HEARTBEAT_FAILURE)


Request = (
    LogRequest
    | LogSearch
    | LogLookup
    | UsageRequest
    | NetworkStatusRequest
    | CommandRequest
    | CommandInput
    | VolumeRequest
    | SwarmMigrationRequest
)
"""A message that the manager sends to an agent on behalf of a client."""


class AgentSession:
    """The leader's side of the connection with one node's agent, created once the agent has identified itself with `Hello`.
    `touch`, `end` and `logs` may be used before `run`.
    """

    def __init__(
        self,
        hello: Hello,
        stream: Stream[FromAgent, FromManager],
        assignments: NodeAssignments,
        networks: NodeNetworkUpdates,
        mesh_ports: MeshPorts,
        routes: RouteTable,
        faults: FaultLog,
        submit: Submit,
        grace_seconds: float,
        address: str,
        now: Now | None = None,
        confirmed: Callable[[], None] = lambda: None,
        is_down: Callable[[], bool] = lambda: False,
        acks_changed: Callable[[], None] = lambda: None,
    ) -> None:
        """Create a session with one agent. `confirmed` is called whenever the agent acknowledges a network or routing
        update. `is_down` says whether the node is marked as down. `acks_changed` is called whenever `acks` falls behind or is
        replaced.
        """
        self._confirmed = confirmed
        self._is_down = is_down
        self._acks_changed = acks_changed
        self._faults = faults
        self._failed_feeds: set[Feed[Any]] = set()
        self.node_id = hello.node_id
        self.host = host_of(hello, address)
        self._stream = stream
        self._assignments = assignments
        self._due = asyncio.Event()
        self.networks = NetworkFeed(networks)
        self.routing_mesh = RoutingMeshFeed(self.node_id, mesh_ports)
        self.ingress = IngressFeed(self.node_id, routes)
        self._feeds = (self.networks, self.routing_mesh, self.ingress)
        """The senders of network, routing mesh and ingress updates, in the order in which the agent must receive their
        messages.
        """
        self.acks: NodeAcks | None = None
        """The node's progress in applying network and routing updates, or None if it does not route to other nodes."""
        self._needs_snapshot = False
        self._apply_features(hello.description)
        self._submit = submit
        self._grace_seconds = grace_seconds
        self._address = address
        self._description = hello.description
        self._version = hello.version
        self._trouble = hello.trouble
        self._now = now
        self._warning = node_warning(hello, now)
        self._config = NodeConfig()
        self._sent_config = self._config
        self._touched: set[TaskId] = set()
        self._requests: list[Request | RetainedImages] = []
        self._renewal = 0
        self._volumes_to_remove: list[str] = []
        self._retained_images: tuple[str, ...] | None = None
        self._describe_again = False
        self._reports = CoalescingQueue[TaskId, TaskStatus]()
        self.logs = LogStreamTable(self._request)
        self._network_queries = RequestTable[tuple[NetworkObservation, ...]]("manager.node.silent")
        self._swarm_queries = RequestTable[SwarmView]("manager.node.silent")
        self._usage_queries = RequestTable[UsageReport]("manager.node.silent")
        self.commands = ExecStreams(self._request)
        self.volume_operations = VolumeOperations(self._request)
        self._ended = asyncio.Event()
        self._end_reason = ""
        self.heard_at = asyncio.get_running_loop().time()
        """Loop time of the agent's last message."""

    def touch(self, task_id: TaskId) -> None:
        """Mark a task as possibly changed, so that any difference is sent to the agent."""
        self._touched.add(task_id)
        self._due.set()

    def touch_images(self) -> None:
        """Wake the sender, so that the agent receives any change to the registry logins or to the list of images uploaded to
        the cluster.
        """
        self._due.set()

    def touch_volumes(self) -> None:
        """Send the agent any change to the records of its volumes."""
        self._assignments.has_stale_volumes = True
        self._due.set()

    async def responds(self, seconds: float) -> bool:
        """Return True if the agent answers a request within `seconds`. An agent that is too old to be asked doesn't."""
        if {LEVEL_6_SPECS, CLUSTER_NETWORKS_FEATURE}.isdisjoint(self._description.features):
            return False
        try:
            await self._network_queries.query(lambda number: self._request(NetworkStatusRequest(request=number)), seconds)
        except Unavailable:
            return False
        return True

    def mark(self, feed: Feed[C], changed: C, index: int) -> None:
        """Record that the Raft log entry `index` changed network, routing mesh or ingress state, and send the change if it
        affects this node.
        """
        if feed.mark(changed):
            if self.acks is not None:
                self.acks.note(index)
                self._acks_changed()
            self._due.set()

    def set_config(self, config: NodeConfig) -> None:
        """Set the node's configuration, and send it to the agent if it changed."""
        self._config = config
        self._due.set()

    def remove_volume(self, name: str) -> None:
        """Ask the agent to delete its copy of a volume. An agent without this feature keeps the copy until it is upgraded."""
        if REMOVES_VOLUMES in self._description.features:
            self._volumes_to_remove.append(name)
            self._due.set()

    def retain_images(self, names: tuple[str, ...]) -> None:
        """Tell the agent which images it must not garbage-collect, if it supports image garbage collection and the list has
        changed.
        """
        if COLLECTS_IMAGES_FEATURE in self._description.features and names != self._retained_images:
            self._retained_images = names
            self._request(RetainedImages(names=names))

    def register_again(self) -> None:
        """Store the node's description (resources, capabilities) again. After all managers are upgraded, the cluster may accept
        fields that it dropped before.
        """
        self._describe_again = True
        self._reports.wake()

    def end(self, reason: str) -> None:
        """End the session with a reason. `run` raises shortly afterwards."""
        self._end_reason = reason
        self._ended.set()

    async def run(self, welcome: Welcome) -> NoReturn:
        """Send `welcome` and serve the agent. Always ends by raising the StackdError that ended the session."""
        reason: StackdError = StreamClosed()
        self._config = self._sent_config = welcome.standing
        try:
            await self._stream.send(welcome)
            for message in (*list(self._snapshots()), *self._assignments.complete()):
                await self._stream.send(message)
            async with asyncio.TaskGroup() as group:
                group.create_task(self._receive_loop())
                group.create_task(self._send_loop())
                group.create_task(self._report_loop())
                group.create_task(self._wait_for_end())
        except* StackdError as errors:
            reason = _first(errors)
        finally:
            queries = self._network_queries, self._swarm_queries, self._usage_queries
            for table in (self.logs, self.commands, self.volume_operations, *queries):
                table.fail_all()
        raise reason

    def _apply_features(self, description: NodeDescription) -> None:
        """Enable those of the network, routing mesh and ingress updates that the node's agent says it supports. This can change
        mid-session, because dockerd may start after the agent.
        """
        words = set(description.features)
        self.ingress.is_enabled, self.ingress.has_rules = INGRESS_FEATURE in words, ROUTE_RULES_FEATURE in words
        enabled = CLUSTER_NETWORKS_FEATURE in words, ROUTING_MESH_FEATURE in words
        if enabled != (self.networks.is_enabled, self.routing_mesh.is_enabled):
            self.networks.is_enabled, self.routing_mesh.is_enabled = enabled
            self._needs_snapshot = True
            self.acks = NodeAcks() if ROUTING_FEATURES & words else None
            self._acks_changed()
            self._due.set()

    def _snapshots(self) -> Iterator[FromManager]:
        """Yield the full network, routing mesh and ingress state for the agent, followed by a request for an
        acknowledgement.
        """
        self._needs_snapshot = False
        for feed in self._feeds:
            yield from self._feed_messages(feed, None)
        if self.acks is not None:
            yield NetworkBarrier(number=self.acks.send())

    def _feed_messages(self, feed: Feed[Any], touched: Set[TaskId] | None) -> Sequence[FromManager]:
        """Return the messages that update the agent on one kind of state (networks, routing mesh or ingress). `touched` has the
        node's changed tasks, or is None to send the full state.

        If computing them raises, the node keeps the state that it has, and the full state is tried with each later batch of
        messages.
        """
        work = Work(
            "dispatcher", f"send the {feed.name} to node {self._description.hostname}", self.node_id, (Node, self.node_id)
        )
        try:
            messages = feed.snapshot() if touched is None or feed in self._failed_feeds else feed.changes(touched)
        except Exception as error:
            self._failed_feeds.add(feed)
            self._faults.record(work, error)
            return ()
        self._failed_feeds.discard(feed)
        self._faults.clear(work)
        return messages

    def desired_networks(self) -> DesiredNetworks:
        """Return the desired state of the node's networks, which is empty if the agent does not support networks."""
        return self.networks.updates.desired() if self.networks.is_enabled else {}

    async def query_networks(self) -> tuple[NetworkObservation, ...]:
        """Query the actual state of the node's networks. Raises Unavailable if the agent does not respond."""
        return await self._network_queries.query(lambda number: self._request(NetworkStatusRequest(request=number)))

    async def query_usage(self) -> UsageReport:
        """Query the resource usage of the node's tasks. Raises Unavailable if the agent does not respond."""
        return await self._usage_queries.query(lambda number: self._request(UsageRequest(request=number)))

    async def run_swarm_step(self, asked: SwarmRequest) -> SwarmView:
        """Have the node's agent carry out one request of a migration from Docker Swarm on its Docker Engine. Raises the agent's
        error, or Unavailable if it does not respond.
        """
        seconds = SWARM_STEP_TIMEOUT_SECONDS + asked.seconds
        return await self._swarm_queries.query(
            lambda number: self._request(SwarmMigrationRequest(request=number, asked=asked)), seconds
        )

    def _request(self, request: Request | RetainedImages) -> None:
        self._requests.append(request)
        self._due.set()

    def _renew(self, number: int) -> None:
        """Queue the acknowledgement of heartbeat `number`, which covers all earlier heartbeats. An agent that receives no
        acknowledgements eventually stops the tasks that must never run twice.
        """
        self._renewal = number
        self._due.set()

    async def _wait_for_end(self) -> None:
        await self._ended.wait()
        raise StreamClosed(self._end_reason)

    async def _send_loop(self) -> None:
        """Send queued messages to the agent until cancelled."""
        while True:
            await self._due.wait()
            self._due.clear()
            if number := self._renewal:
                self._renewal = 0
                await self._stream.send(LeaseRenewal(number=number, is_down=self._is_down()))
            if self._config != self._sent_config:
                self._sent_config = self._config
                await self._stream.send(self._config)
            requests, self._requests = self._requests, []
            for request in requests:
                await self._stream.send(request)
            volumes, self._volumes_to_remove = self._volumes_to_remove, []
            if volumes:
                await self._stream.send(RemoveVolumes(names=tuple(volumes)))
            if self._needs_snapshot:
                for snapshot in list(self._snapshots()):
                    await self._stream.send(snapshot)
            number = self.acks.send() if self.acks is not None and self.acks.is_behind else 0
            touched, self._touched = self._touched, set()
            for feed in self._feeds:
                for update in self._feed_messages(feed, touched):
                    await self._stream.send(update)
            if number:
                await self._stream.send(NetworkBarrier(number=number))
            for message in self._assignments.changes(touched):
                await self._stream.send(message)

    async def _receive_loop(self) -> None:
        while True:
            match message := await self._next():
                case TaskReports():
                    self._queue_reports(message)
                case Heartbeat():
                    self._renew(message.number)
                    self.ingress.record(message.traffic)
                    if message.volumes is not None:
                        await self._submit(ReportCopies(node_id=self.node_id, found=message.volumes))
                    await self._on_heartbeat(message)
                case LogBlock() | LogChunk() | LogResults():
                    self.logs.on_message(message)
                case VolumesRemoved(names=names):
                    await self._submit(ReportVolumes(node_id=self.node_id, removed=names))
                case NetworkBarrierAck(number=number):
                    if self.acks is not None:
                        self.acks.confirm(number)
                        self._confirmed()
                case CommandOutput():
                    self.commands.on_message(message)
                case VolumeReport():
                    self.volume_operations.on_message(message)
                case NetworkReport(request=request, networks=networks):
                    self._network_queries.deliver(request, networks)
                case UsageReport(request=request):
                    self._usage_queries.deliver(request, message)
                case SwarmMigrationResponse(request=request):
                    refusal = StackdError(message.code, message.error) if message.error else None
                    self._swarm_queries.deliver(request, refusal or message.view)
                case Hello():
                    raise StackdError("manager.session.second_hello", "the agent sent Hello twice")
                case unknown:
                    assert_never(unknown)

    async def _next(self) -> FromAgent:
        try:
            async with asyncio.timeout(self._grace_seconds):
                message = await self._stream.receive()
        except TimeoutError:
            raise HeartbeatFailure from None
        self.heard_at = asyncio.get_running_loop().time()
        return message

    async def _on_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Update the node's stored status if a heartbeat reports a new description, certificate, problem or warning.

        A node with a persistent problem is submitted again at every heartbeat, because how the problem is treated also depends
        on the other nodes.
        """
        before = self._trouble, self._warning
        self._trouble, self._warning = heartbeat.trouble, node_warning(heartbeat, self._now)
        has_changed = before != (self._trouble, self._warning)
        must_register = heartbeat.description is not None or heartbeat.certificate is not None or has_changed
        if must_register or (self._trouble is not None and self._trouble.lasting):
            await self._describe(heartbeat.description or self._description, heartbeat.certificate)

    async def _describe(self, description: NodeDescription, certificate: NodeCertificate | None) -> None:
        if description != self._description:
            self._description = description
            self._apply_features(description)
        await self._submit(
            RegisterNode(
                id=self.node_id,
                description=description,
                address=self._address,
                certificate=certificate,
                version=self._version,
                trouble=self._trouble,
                remark=self._warning,
            )
        )

    def _queue_reports(self, message: TaskReports) -> None:
        """Queue the newest status of each task that is assigned to this agent, and ignore other tasks."""
        for status in message.statuses:
            if self._assignments.knows(status.id) or (self.networks.is_enabled and self.networks.updates.knows(status.id)):
                self._reports.put(status.id, status)

    async def _report_loop(self) -> None:
        """Store the agent's task status reports in the cluster state, one batch at a time. Also store the node's description
        again when `register_again` asks for it.
        """
        while True:
            batch = await self._reports.take(REPORTS_PER_ENTRY)
            if self._describe_again:
                self._describe_again = False
                await self._describe(self._description, None)
            if batch:
                await self._submit_reports(ReportTasks(node_id=self.node_id, statuses=batch))

    async def _submit_reports(self, reports: ReportTasks) -> None:
        while True:
            try:
                await self._submit(reports)
                return
            except Unavailable:
                await asyncio.sleep(OVERLOAD_SECONDS)


SessionLookup = Callable[[NodeId], AgentSession]
"""Returns the session of a node. Raises Unavailable with manager.node.silent or manager.no_leader if there is none."""


def _first(errors: BaseExceptionGroup[StackdError]) -> StackdError:
    first = errors.exceptions[0]
    return _first(first) if isinstance(first, BaseExceptionGroup) else first

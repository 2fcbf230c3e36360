"""The dispatcher, which sends task assignments to agents and receives their status reports.

Each node has one session. The agent's `Hello` registers the node, the dispatcher sends the complete assignments, and an
increment follows whenever an applied entry changes one of the node's tasks. Increments and reports are batched while the
previous batch is in flight; the only timer is the heartbeat. The dispatcher makes no decisions and has no durable state, so a
session that ends for any reason is replaced by a fresh one.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from itertools import count

import msgspec

from stackd.api.agent.messages import DUPLICATE_NODE, FromAgent, FromManager, Goodbye, Hello, NodeConfig, Welcome
from stackd.api.rpc.stream import Stream, StreamClosed
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import NodeId, TaskId
from stackd.base.time import SECOND, Duration
from stackd.base.versions import describe_outdated, is_supported, upgrade_hint
from stackd.engine.admit.inputs import (
    Input,
    RegisterNode,
    Rejected,
    Reply,
    ReportCopies,
)
from stackd.engine.orchestrate.ready_requests import tasks_with_stale_requests
from stackd.engine.slots.nodes.stranded import is_tied_to_node
from stackd.engine.slots.releases.grace_periods import lengthens_period
from stackd.engine.slots.routes.request_draining import dependent_finishers
from stackd.engine.slots.slots import is_live, is_shutting_down
from stackd.engine.state.model import AttachedContainer, CertificateAuthority, Cluster, Node, Service, Task
from stackd.engine.state.nodes.addresses import address_of
from stackd.engine.state.routes.lookups import ingress_ports
from stackd.engine.state.status import NodeStatus, TaskStatus, Volume
from stackd.engine.state.store import Changes
from stackd.engine.state.task_state import has_process
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes
from stackd.engine.state.volumes.restore_history import (
    data_history,
)
from stackd.engine.state.volumes.task_data import copies_of_service
from stackd.manager.core.faults import FaultLog, Work
from stackd.manager.core.ingress_activity import IngressActivity
from stackd.manager.core.interfaces import OpenBlob, Submit
from stackd.manager.dispatcher.assignments import NodeAssignments
from stackd.manager.dispatcher.container_changes import ContainerChanges
from stackd.manager.dispatcher.copied_settings import CopiedSettings
from stackd.manager.dispatcher.duplicates import DuplicateGuard
from stackd.manager.dispatcher.liveness import Liveness
from stackd.manager.dispatcher.mirrors import MirrorChanges, NodeMirrors
from stackd.manager.dispatcher.node_config import manager_addresses, node_config
from stackd.manager.dispatcher.outbox import Outbox
from stackd.manager.dispatcher.outdated_session import OutdatedSession
from stackd.manager.dispatcher.pauses import Pauses
from stackd.manager.dispatcher.reports import NodeReports, Now, host_of, node_condition, node_warning
from stackd.manager.dispatcher.restarts import may_be_restarting
from stackd.manager.dispatcher.routing import ROUTING_FEATURES, NodeRouting, RoutingEvents
from stackd.manager.dispatcher.session import AgentSession, HeartbeatFailure
from stackd.manager.ingress.routes import RouteTable
from stackd.manager.networks.draining import ConnectionDrainer
from stackd.manager.networks.endpoints import is_down, is_running
from stackd.manager.networks.node_updates import NetworkDirectory, NodeNetworkUpdates
from stackd.manager.networks.probe_peers import ProbeRing
from stackd.manager.networks.routing_mesh import MeshPorts
from stackd.manager.networks.subscriptions import NetworkSubscriptions
from stackd.manager.networks.tunnel_hosts import with_encryption

log = logging.getLogger(__name__)

HEARTBEAT = Duration(5 * SECOND)
"""Interval between agent heartbeats (semantics 16)."""

GRACE_HEARTBEATS = 3
"""Number of consecutive missed heartbeats after which a node is down."""

HELLO_TIMEOUT_SECONDS = 10.0
"""Time after which a stream that has not sent `Hello` is closed."""

_REMOVED = "the node was removed from the cluster"

STOP_SECONDS = 2.0
"""Maximum time that `stop` waits for agents to receive `Goodbye`."""

ProbeHost = Callable[[str], Awaitable[bool]]
"""Returns True if the host with this address is alive, with or without a daemon."""


class Dispatcher:
    """Manages the sessions of all agents with the leader during one Raft term: sends them their tasks and receives their status
    reports. Call `notice` with every Raft log entry applied after construction.
    """

    def __init__(
        self,
        view: View,
        submit: Submit,
        open_blob: OpenBlob,
        mirror_key: bytes,
        heartbeat: Duration = HEARTBEAT,
        now: Now | None = None,
        faults: FaultLog | None = None,
        activity: IngressActivity | None = None,
        probe: ProbeHost | None = None,
    ) -> None:
        self._probe = probe
        self._faults = faults = faults or FaultLog(strict=True)
        self._view = view
        self._submit_to_writer = submit
        self._pauses = Pauses(heartbeat / SECOND)
        self._open_blob = open_blob
        self._mirror_key = mirror_key
        self._heartbeat = heartbeat
        self._now = now
        self._grace_seconds = GRACE_HEARTBEATS * heartbeat / SECOND
        self._liveness = Liveness(self._submit, self._grace_seconds, self._pauses, self._host_answers, self._is_restarting)
        self._sessions: dict[NodeId, AgentSession] = {}
        self._duplicates = DuplicateGuard(view, submit, self._sessions)
        self._directory = NetworkDirectory(view, faults)
        self._subscriptions = NetworkSubscriptions()
        self._mesh_ports = MeshPorts(view, faults)
        self._copied_settings = CopiedSettings(view)
        self._container_changes = ContainerChanges(view)
        self._mirror_changes = MirrorChanges(view)
        self._probe_ring = ProbeRing(view)
        self._routes = RouteTable(view, open_blob, faults, activity)
        self.drainer = ConnectionDrainer(view, self._has_ingress_node, self._release_task)
        self._node_of = {task.id: task.node_id for task in view.tasks.values() if task.node_id}
        self._node_of |= {guest.id: guest.node_id for guest in view.guests.values()}
        self._serving: set[asyncio.Event] = set()
        self._numbers = count(1)
        self._stopping: Goodbye | None = None
        self._managers = manager_addresses(view)

    def settle_seconds(self, share: float) -> float:
        """Return the quantile `share` of the time that recent network and port changes took to reach every node's kernel."""
        return self.drainer.seconds(share)

    @property
    def agents(self) -> int:
        """Return the number of connected agents."""
        return len(self._sessions)

    async def run(self) -> None:
        """Track disconnected nodes and report them as down, until cancelled."""
        self.drainer.resume(
            status.id
            for status in self._view.node_statuses.values()
            if status.id not in self._sessions and ROUTING_FEATURES & set(status.description.features)
        )
        statuses = self._view.node_statuses.values()
        known = (
            status.id
            for status in statuses
            if status.state != NodeState.DOWN or is_shutting_down(status) or status.host_answers
        )
        self._liveness.expect(node_id for node_id in known if node_id not in self._sessions)
        for status in self._view.node_statuses.values():
            self._check_manager_reachable(status)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._duplicates.run(), name="duplicate nodes")
            group.create_task(self._pauses.run(), name="pauses")
            await self._liveness.run()

    async def _submit(self, command: Input) -> Reply:
        with self._pauses.writing():
            return await self._submit_to_writer(command)

    async def _host_answers(self, node_id: NodeId) -> bool:
        """Probe a silent node's host if the result matters to the scheduler.

        Probing a dead host delays its replacements, so an entry node without data is probed only once it is down.
        """
        view, status = self._view, self._view.node_statuses.get(node_id)
        if self._probe is None or status is None or not (address := address_of(status)):
            return False
        has_data = any(is_running(view, task.id) and is_tied_to_node(view, task) for task in view.tasks_of_node(node_id))
        has_proxy = status.state is NodeState.DOWN and ingress_ports(view.nodes.get(node_id)) is not None
        return (has_data or has_proxy) and await self._probe(address)

    async def _is_restarting(self, node_id: NodeId) -> bool:
        """Return True if a silent node's daemon is expected back, and its host still answers."""
        status = self._view.node_statuses.get(node_id)
        if self._probe is None or status is None or not may_be_restarting(status):
            return False
        address = address_of(status)
        return bool(address) and await self._probe(address)

    async def serve(
        self,
        stream: Stream[FromAgent, FromManager],
        *,
        address: str = "",
        node: Node | None = None,
        peer: NodeId | None = None,
    ) -> None:
        """Serve one agent session until it ends.

        `node` is the node record to create if the agent's node is not yet in the cluster; without it, an unknown node is
        refused. `peer` is the node ID from the client certificate, if any.
        """
        finished = asyncio.Event()
        self._serving.add(finished)
        try:
            hello = await self._hello(stream)
            if peer is not None and hello.node_id != peer:
                raise StackdError("manager.session.forged", f"node {peer} claims to be node {hello.node_id}")
            await self._duplicates.check(hello.node_id, host_of(hello, address))
            if self._stopping:  # `stop` ran while we waited, and could not end this session
                raise StreamClosed(self._stopping.reason)
            await self._run_session(hello, stream, address, node)
        except StackdError as error:
            log.info("agent session ended: reason=%s", error.message)
            code = error.code if error.code == DUPLICATE_NODE else ""
            await _send_goodbye(stream, self._stopping or Goodbye(reason=error.message, code=code))
        except Exception as error:
            self._faults.record(Work("dispatcher", "serve a node", peer or "cluster"), error)
        finally:
            self._serving.discard(finished)
            finished.set()
            await stream.close()

    def notice(self, changes: Changes) -> None:
        """Flag the agent sessions that an applied Raft log entry affects, so that they send updates."""
        for row in changes.puts:
            match row:
                case Task() | AttachedContainer() if row.node_id:
                    self._node_of[row.id] = row.node_id
                    self._touch(row.node_id, row.id)
                case NodeStatus() if row.state is NodeState.UNKNOWN and (session := self._sessions.get(row.id)):
                    session.end("the new leader requires every node to register again")
                case NodeStatus() if row.state is NodeState.DOWN:
                    self.drainer.remove_node(row.id)
                case TaskStatus() if node_id := self._node_of.get(row.id):
                    self._touch(node_id, row.id)
                case Volume() if session := self._sessions.get(row.node_id):
                    session.touch_volumes()
                    if row.removing:
                        session.remove_volume(row.name)
                case Service() if (spec := self._view.specs.get(row.spec)) and persistent_volumes(spec.spec):
                    for task in self._view.tasks_of_service(row.id):  # a new `when_lost` replaces no task
                        self._touch(task.node_id, task.id)
                case Service() if row.settings.unlimited_pids:
                    for task in self._view.tasks_of_service(row.id):  # nor does `pids: -1`
                        self._touch(task.node_id, task.id)
                case Service() if self._view.ledger.underway.count(row.id):
                    for task in self._view.tasks_of_service(row.id):  # nor does a new port of a route
                        if task.must_serve or task.may_serve:
                            self._touch(task.node_id, task.id)
                case Cluster():
                    for session in self._sessions.values():
                        session.register_again()
                        session.touch_images()
                        session.touch_volumes()
                case _:
                    pass
        if any(isinstance(row, Service) and row.stop for row in changes.puts):
            for session in self._sessions.values():  # any node may keep a task of it on a disputed copy
                session.touch_volumes()
        for task in tasks_with_stale_requests(self._view, changes.puts):
            self._touch(task.node_id, task.id)
        for task in self._copied_settings.notice(changes):
            self._touch(task.node_id, task.id)
        self._touch_containers(changes)
        self._touch_mirrors(changes)
        self._touch_finishers(row.id for row in changes.puts if isinstance(row, Task | TaskStatus))
        self._touch_stopping(row for row in changes.puts if isinstance(row, Service))
        self._touch_extended(row.id for row in changes.puts if isinstance(row, Task | TaskStatus))
        self._touch_data_of(row for row in changes.puts if isinstance(row, Service))
        for table, key in changes.deletes:
            if table in ("tasks", "guests") and (node_id := self._node_of.pop(TaskId(key), None)):
                self._touch(node_id, TaskId(key))
            elif table == "volumes" and (session := self._sessions.get(NodeId(key.rpartition("@")[2]))):
                session.touch_volumes()
            elif table == "nodes":
                self.drainer.remove_node(NodeId(key))
                if session := self._sessions.get(NodeId(key)):
                    session.end(_REMOVED)
        if changed := self._directory.notice(changes):
            for recipient in self._subscriptions.recipients(changed, self._sessions):
                session = self._sessions[recipient]
                session.routing.mark(session.routing.networks, changed, changes.index)
        if ports := self._mesh_ports.notice(changes):
            for session in self._sessions.values():
                session.routing.mark(session.routing.routing_mesh, ports, changes.index)
        if names := self._routes.notice(changes):
            for session in self._sessions.values():
                session.routing.mark(session.routing.ingress, names, changes.index)
        if changed or ports or names:
            self.drainer.note(changes.index)
        self.drainer.hold((row for row in changes.puts if isinstance(row, Task)), changes.index)
        self._update_node_configs(changes)

    def _touch_containers(self, changes: Changes) -> None:
        outdated = self._container_changes.notice(changes)
        for task in outdated.tasks:
            self._touch(task.node_id, task.id)
        for session in filter(None, map(self._sessions.get, outdated.nodes)):
            session.touch_containers()

    def _touch_mirrors(self, changes: Changes) -> None:
        for session in filter(None, map(self._sessions.get, self._mirror_changes.notice(changes))):
            session.touch_mirrors()

    def _touch_finishers(self, changed: Iterable[TaskId]) -> None:
        """Flag the stopping tasks that may finish their requests only while one of the `changed` tasks runs."""
        for task in filter(None, map(self._view.tasks.get, changed)):
            for stopping in dependent_finishers(self._view, task):
                self._touch(stopping.node_id, stopping.id)

    def _touch_stopping(self, services: Iterable[Service]) -> None:
        """Review the tasks that are stopping, because their grace period follows their service's version."""
        for service in services:
            for task in self._view.each_task_of_service(service.id):
                if not is_live(task) and has_process(self._view.status_of(task.id).state):
                    self._touch(task.node_id, task.id)

    def _touch_extended(self, changed: Iterable[TaskId]) -> None:
        """Review the stopping tasks that keep a longer grace period only while another task of their service serves."""
        service_ids = {task.service_id for task in filter(None, map(self._view.tasks.get, changed))}
        services = filter(None, map(self._view.services.get, service_ids))
        self._touch_stopping(service for service in services if lengthens_period(self._view, service))

    def _touch_data_of(self, services: Iterable[Service]) -> None:
        """Flag the nodes that have data of changed services, whose settings decide whether it is disposable."""
        for node_id in {copy.node_id for service in services for copy in copies_of_service(self._view, service)}:
            if session := self._sessions.get(node_id):
                session.touch_volumes()

    def _track_networks(self, node_id: NodeId) -> None:
        """Subscribe a node to the networks that its current session uses, if it has one."""
        session = self._sessions.get(node_id)
        self._subscriptions.replace(node_id, session.routing.networks.updates.networks if session else frozenset())

    def _track_acks(self, node_id: NodeId) -> None:
        """Tell connection draining about the acknowledgements of a node's current session, if it has one."""
        session = self._sessions.get(node_id)
        self.drainer.track(node_id, session.routing.acks if session else None)

    def _has_ingress_node(self) -> bool:
        return any(session.routing.ingress.is_ingress_node for session in self._sessions.values())

    def _release_task(self, task_id: TaskId) -> None:
        if node_id := self._node_of.get(task_id):
            self._touch(node_id, task_id)

    def _check_manager_reachable(self, status: NodeStatus) -> None:
        if status.manager is not None and not status.manager.reachable:
            self._liveness.unreachable(status.id)

    def _update_node_configs(self, changes: Changes) -> None:
        """Send the current manager addresses, root CA certificates and certificate renewal deadline to each agent for which an
        applied Raft log entry may have changed them.
        """
        rows = [row for row in changes.puts if isinstance(row, CertificateAuthority | Node | NodeStatus)]
        for row in rows:
            if isinstance(row, NodeStatus):
                self._check_manager_reachable(row)
        if any(isinstance(row, NodeStatus) for row in rows) or any(table == "node_statuses" for table, _ in changes.deletes):
            former, self._managers = self._managers, manager_addresses(self._view)
            everyone = former != self._managers
        else:
            everyone = False
        everyone = everyone or any(isinstance(row, Cluster) for row in changes.puts)
        if self._probe_ring.notice(changes) or everyone or any(isinstance(row, CertificateAuthority) for row in rows):
            concerned = set(self._sessions)
        else:
            concerned = {row.id for row in rows if not isinstance(row, CertificateAuthority)}
        for node_id in concerned & self._sessions.keys():
            self._sessions[node_id].set_config(self._node_config(node_id))

    def _node_config(self, node_id: NodeId) -> NodeConfig:
        config = node_config(self._view, node_id, self._managers)
        config = msgspec.structs.replace(config, probe_peers=self._probe_ring.peers_of(node_id))
        return with_encryption(self._view, config, self._directory.endpoints.tunnel)

    def retain_images(self, names: tuple[str, ...]) -> None:
        """Tell all connected nodes which images they must not garbage-collect."""
        for session in self._sessions.values():
            session.retain_images(names)

    def session(self, node_id: NodeId) -> AgentSession:
        """Return the session of a node. Raises Unavailable with manager.node.silent if the node is not connected, or with
        manager.node.outdated, because requests may carry secrets, and rules that such a node would ignore.
        """
        session = self._sessions.get(node_id)
        if session is None:
            raise Unavailable("manager.node.silent", "the node is not connected")
        if isinstance(session, OutdatedSession):
            name = session.host.hostname
            message = describe_outdated(f"node {name}", session.version)
            raise Unavailable("manager.node.outdated", message, hint=upgrade_hint(name))
        return session

    async def stop(self, reason: str = "the manager is stopping", leader: str = "") -> None:
        """End all sessions and refuse new ones, without reporting the nodes as disconnected."""
        self._stopping = Goodbye(reason=reason, leader=leader)
        self.drainer.is_stopping = True
        for session in self._sessions.values():
            session.end(reason)
        try:
            async with asyncio.timeout(STOP_SECONDS):
                while self._serving:
                    await next(iter(self._serving)).wait()
        except TimeoutError:
            log.info("timed out sending Goodbye to agents: seconds=%s", STOP_SECONDS)

    async def _hello(self, stream: Stream[FromAgent, FromManager]) -> Hello:
        if self._stopping:
            raise StreamClosed(self._stopping.reason)
        try:
            async with asyncio.timeout(HELLO_TIMEOUT_SECONDS):
                first = await stream.receive()
        except TimeoutError:
            raise StackdError("manager.session.no_hello", "timed out waiting for the agent's Hello") from None
        if not isinstance(first, Hello):
            raise StackdError("manager.session.no_hello", "the agent's first message was not Hello")
        return first

    async def _run_session(self, hello: Hello, stream: Stream[FromAgent, FromManager], address: str, node: Node | None) -> None:
        """Register the node that sent `hello`, and serve its agent until the session ends.

        The new session replaces any older one of that node first, so that the end of the older session does not mark the node
        as disconnected.
        """
        session = self._new_session(hello, stream, address)
        if former := self._sessions.get(hello.node_id):
            former.end("the session was replaced by a newer session of the same node")
        self._sessions[hello.node_id] = session
        self._track_acks(hello.node_id)
        self.drainer.connected(hello.node_id)
        self._liveness.opened(hello.node_id)
        failure: StackdError | None = None
        try:
            await self._register(hello, address, node)
            for copy in self._view.volumes_on(hello.node_id):
                if copy.removing:
                    session.remove_volume(copy.name)
            await session.run(self._welcome(hello.node_id))
        except StackdError as error:
            failure = error
            raise
        finally:
            self._forget(session, silent=isinstance(failure, HeartbeatFailure))

    def _new_session(self, hello: Hello, stream: Stream[FromAgent, FromManager], address: str) -> AgentSession:
        node_id = hello.node_id
        outbox = Outbox(lambda: is_down(self._view.node_statuses.get(node_id)))
        assignments = NodeAssignments(self._view, node_id, self._open_blob, self.drainer, self._faults)
        networks = NodeNetworkUpdates(self._view, node_id, self._directory, lambda: self._track_networks(node_id))
        events = RoutingEvents(
            has_updates=outbox.wake,
            acks_changed=lambda: self._track_acks(node_id),
            confirmed=lambda: self.drainer.acknowledged(node_id),
        )
        routing = NodeRouting(node_id, networks, self._mesh_ports, self._routes, self._faults, events)
        mirrors = NodeMirrors(self._view, node_id, self._mirror_key, self._submit)
        if not is_supported(hello.version):
            reports = NodeReports(hello, address, self._submit, self._now, lambda _: None)  # no feed is ever enabled
            return OutdatedSession(stream, outbox, assignments, routing, reports, mirrors, self._grace_seconds)
        routing.apply_description(hello.description)
        reports = NodeReports(hello, address, self._submit, self._now, routing.apply_description)
        return AgentSession(stream, outbox, assignments, routing, reports, mirrors, self._grace_seconds)

    def _welcome(self, node_id: NodeId) -> Welcome:
        cluster = self._view.cluster
        lease = cluster.lease_ns if cluster is not None else Duration(0)
        config = self._node_config(node_id)
        return Welcome(session=str(next(self._numbers)), heartbeat_ns=self._heartbeat, lease_ns=lease, standing=config)

    async def _register(self, hello: Hello, address: str, node: Node | None) -> None:
        """Register the node and mark it READY. Its volumes are stored first, so that no task is placed without them."""
        has_reported = hello.volumes is not None
        if hello.volumes or (has_reported and hello.node_id in data_history(self._view).awaited):
            await self._submit(ReportCopies(node_id=hello.node_id, found=hello.volumes or ()))
        registration = RegisterNode(
            id=hello.node_id,
            description=hello.description,
            address=address,
            node=node,
            certificate=hello.certificate,
            version=hello.version,
            trouble=node_condition(hello.version, hello.trouble),
            remark=node_warning(hello, self._now),
            running=hello.running,
        )
        reply = await self._submit(registration)
        if isinstance(reply, Rejected):
            raise StackdError(reply.code, reply.message)
        if hello.node_id not in self._view.nodes:  # `notice` cannot see a removal in the same entry
            raise StackdError("node.unknown", _REMOVED)

    def _forget(self, session: AgentSession, *, silent: bool) -> None:
        if self._sessions.get(session.node_id) is not session:
            return
        del self._sessions[session.node_id]
        self._track_networks(session.node_id)
        self._track_acks(session.node_id)
        if session.routing.acks is not None:
            self.drainer.disconnected(session.node_id)
        if not self._stopping:
            self._liveness.lost(session.node_id, "" if silent else "the node's connection was lost", session.heard_at)

    def _touch(self, node_id: NodeId, task_id: TaskId) -> None:
        if session := self._sessions.get(node_id):
            session.touch(task_id)


async def reject_agent(stream: Stream[FromAgent, FromManager], goodbye: Goodbye) -> None:
    """Reject an agent that has just opened a stream.

    Wait for its `Hello` first: closing the stream while `Hello` is in flight would lose the `Goodbye` and the leader's address.
    """
    try:
        async with asyncio.timeout(STOP_SECONDS):
            await stream.receive()
    except StackdError, TimeoutError:
        pass  # the message is discarded anyway
    await _send_goodbye(stream, goodbye)
    await stream.close()


async def _send_goodbye(stream: Stream[FromAgent, FromManager], goodbye: Goodbye) -> None:
    try:
        async with asyncio.timeout(STOP_SECONDS):
            await stream.send(goodbye)
    except StreamClosed, TimeoutError:
        pass  # the agent has disconnected or is not reading

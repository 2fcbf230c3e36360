"""Tells agents what to run and takes in what they report.

One session per node: the agent's `Hello` registers the node, then a complete set of assignments goes out, then increments
whenever an applied entry touched a task of the node. Increments and reports form their batches by themselves while the
one before is under way; there are no timers but the heartbeat's. The dispatcher decides nothing and keeps nothing: a
session that ends for any reason is followed by one that starts over.
"""

from __future__ import annotations

import asyncio
import logging
from itertools import count

from stackd.api.agent.messages import FromAgent, FromManager, Goodbye, Hello, Welcome
from stackd.api.rpc.stream import Stream, StreamClosed
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import NodeId, TaskId
from stackd.base.time import SECOND, Duration
from stackd.engine.admit.inputs import RegisterNode, Rejected
from stackd.engine.state.model import Authority, Cluster, Guest, Node, Task
from stackd.engine.state.status import NodeStatus, TaskStatus, Volume
from stackd.engine.state.store import Changes
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import OpenBlob, Submit
from stackd.manager.dispatcher.assignments import NodeAssignments
from stackd.manager.dispatcher.liveness import Liveness
from stackd.manager.dispatcher.node_config import managers_of, standing_of
from stackd.manager.dispatcher.session import SPANNING, AgentSession, HeartbeatFailure, Now, remark_on
from stackd.manager.ingress.routes import Sites
from stackd.manager.networks.acks import Present
from stackd.manager.networks.draining import Withdrawals
from stackd.manager.networks.node_updates import Directory, NodeNews
from stackd.manager.networks.routing_mesh import Entrances

log = logging.getLogger(__name__)

HEARTBEAT = Duration(5 * SECOND)
"""How often agents say that they are alive (semantics 16)."""

GRACE_HEARTBEATS = 3
"""Missing this many in a row means that the node is down."""

HELLO_SECONDS = 10.0
"""A stream that doesn't say who it is within this is closed."""

_REMOVED = "the node was removed from the cluster"

STOP_SECONDS = 2.0
"""How long `stop` waits for the agents to hear the goodbye."""


class Dispatcher:
    """All sessions of this manager. Build it before the first entry is applied and have `notice` told of each."""

    def __init__(
        self,
        view: View,
        submit: Submit,
        open_blob: OpenBlob,
        heartbeat: Duration = HEARTBEAT,
        now: Now | None = None,
    ) -> None:
        self._view = view
        self._submit = submit
        self._open_blob = open_blob
        self._heartbeat = heartbeat
        self._now = now
        self._grace_seconds = GRACE_HEARTBEATS * heartbeat / SECOND
        self._liveness = Liveness(submit, self._grace_seconds)
        self._sessions: dict[NodeId, AgentSession] = {}
        self._directory = Directory(view)
        self._entrances = Entrances(view)
        self._sites = Sites(view, open_blob)
        self.drainer = Withdrawals(view, self._acks, self._has_ingress_node, self._let_stop)
        self._node_of = {task.id: task.node_id for task in view.tasks.values() if task.node_id}
        self._node_of |= {guest.id: guest.node_id for guest in view.guests.values()}
        self._serving: set[asyncio.Event] = set()
        self._numbers = count(1)
        self._stopping: Goodbye | None = None
        self._managers = managers_of(view)

    def settle_seconds(self, share: float) -> float:
        """Within which time this share of the last changes of networks and published ports was in the kernel of all nodes."""
        return self.drainer.seconds(share)

    @property
    def agents(self) -> int:
        """How many nodes have a session."""
        return len(self._sessions)

    async def run(self) -> None:
        """Watch over nodes that are out of touch, until cancelled."""
        self.drainer.resume(
            status.id
            for status in self._view.node_statuses.values()
            if status.id not in self._sessions and SPANNING & set(status.description.features)
        )
        known = (status.id for status in self._view.node_statuses.values() if status.state != NodeState.DOWN)
        self._liveness.expect(node_id for node_id in known if node_id not in self._sessions)
        for status in self._view.node_statuses.values():
            self._look_at_manager(status)
        await self._liveness.run()

    async def serve(
        self,
        stream: Stream[FromAgent, FromManager],
        *,
        address: str = "",
        node: Node | None = None,
        peer: NodeId | None = None,
    ) -> None:
        """Hold one session until it ends. `node` is what to create if the node is unknown and may join; `peer` is who is at
        the other end, where a certificate says so."""
        over = asyncio.Event()
        self._serving.add(over)
        try:
            hello = await self._hello(stream)
            if peer is not None and hello.node_id != peer:
                raise StackdError("manager.session.forged", f"node {peer} says that it is {hello.node_id}")
            await self._attend(hello, stream, address, node)
        except StackdError as error:
            log.info("session over: reason=%s", error.message)
            await _say_goodbye(stream, self._stopping or Goodbye(reason=error.message))
        except Exception:
            log.exception("session broke")
        finally:
            self._serving.discard(over)
            over.set()
            await stream.close()

    def notice(self, changes: Changes) -> None:
        """An entry was applied: remember which sessions it concerns."""
        for row in changes.puts:
            match row:
                case Task() | Guest() if row.node_id:
                    self._node_of[row.id] = row.node_id
                    self._touch(row.node_id, row.id)
                case NodeStatus() if row.state is NodeState.UNKNOWN and (session := self._sessions.get(row.id)):
                    session.end("a new leader has to hear from every node")
                case NodeStatus() if row.state is NodeState.DOWN:
                    self.drainer.remove_node(row.id)
                case TaskStatus() if node_id := self._node_of.get(row.id):
                    self._touch(node_id, row.id)
                case Volume(removing=True) if session := self._sessions.get(row.node_id):
                    session.remove_volume(row.name)
                case Cluster():
                    for session in self._sessions.values():
                        session.register_again()
                        session.touch_images()
                case _:
                    pass
        for table, key in changes.deletes:
            if table in ("tasks", "guests") and (node_id := self._node_of.pop(TaskId(key), None)):
                self._touch(node_id, TaskId(key))
            elif table == "nodes":
                self.drainer.remove_node(NodeId(key))
                if session := self._sessions.get(NodeId(key)):
                    session.end(_REMOVED)
        if changed := self._directory.notice(changes):
            for session in self._sessions.values():
                session.mark(session.networks, changed, changes.index)
        if doors := self._entrances.notice(changes):
            for session in self._sessions.values():
                session.mark(session.routing_mesh, doors, changes.index)
        if names := self._sites.notice(changes):
            for session in self._sessions.values():
                session.mark(session.ingress, names, changes.index)
        if changed or doors or names:
            self.drainer.note(changes.index)
        self.drainer.hold((row for row in changes.puts if isinstance(row, Task)), changes.index)
        self._review(changes)

    def _acks(self) -> Present:
        acks = ((node_id, session.confirmations) for node_id, session in self._sessions.items())
        return {node_id: ack for node_id, ack in acks if ack is not None}

    def _has_ingress_node(self) -> bool:
        return any(session.ingress.is_ingress_node for session in self._sessions.values())

    def _let_stop(self, task_id: TaskId) -> None:
        if node_id := self._node_of.get(task_id):
            self._touch(node_id, task_id)

    def _look_at_manager(self, status: NodeStatus) -> None:
        if status.manager is not None and not status.manager.reachable:
            self._liveness.unreachable(status.id)

    def _review(self, changes: Changes) -> None:
        """Tell the nodes whose standing in the cluster has changed."""
        rows = [row for row in changes.puts if isinstance(row, Authority | Node | NodeStatus)]
        for row in rows:
            if isinstance(row, NodeStatus):
                self._look_at_manager(row)
        if any(isinstance(row, NodeStatus) for row in rows) or any(table == "node_statuses" for table, _ in changes.deletes):
            former, self._managers = self._managers, managers_of(self._view)
            everyone = former != self._managers
        else:
            everyone = False
        if everyone or any(isinstance(row, Authority) for row in rows):
            concerned = set(self._sessions)
        else:
            concerned = {row.id for row in rows if not isinstance(row, Authority)}
        for node_id in concerned & self._sessions.keys():
            self._sessions[node_id].stand(standing_of(self._view, node_id, self._managers))

    def session(self, node_id: NodeId) -> AgentSession:
        """Return the session of a node. Raises Unavailable("manager.node.silent") if the node is not connected."""
        if session := self._sessions.get(node_id):
            return session
        raise Unavailable("manager.node.silent", "the node is not connected")

    async def stop(self, reason: str = "the manager is stopping", leader: str = "") -> None:
        """End all sessions and open no more; the nodes are not reported as gone."""
        self._stopping = Goodbye(reason=reason, leader=leader)
        self.drainer.is_stopping = True
        for session in self._sessions.values():
            session.end(reason)
        try:
            async with asyncio.timeout(STOP_SECONDS):
                while self._serving:
                    await next(iter(self._serving)).wait()
        except TimeoutError:
            log.info("not every agent heard the goodbye: seconds=%s", STOP_SECONDS)

    async def _hello(self, stream: Stream[FromAgent, FromManager]) -> Hello:
        if self._stopping:
            raise StreamClosed(self._stopping.reason)
        try:
            async with asyncio.timeout(HELLO_SECONDS):
                first = await stream.receive()
        except TimeoutError:
            raise StackdError("manager.session.no_hello", "the agent does not say who it is") from None
        if not isinstance(first, Hello):
            raise StackdError("manager.session.no_hello", "the agent's first message was no hello")
        if self._stopping:  # meanwhile: the sessions that `stop` ends are those that it finds
            raise StreamClosed(self._stopping.reason)
        return first

    async def _attend(self, hello: Hello, stream: Stream[FromAgent, FromManager], address: str, node: Node | None) -> None:
        """The session of a node that has said who it is. It takes the place of an older one before anything else, so
        that whatever still becomes of that one is no verdict on the node."""
        assignments = NodeAssignments(self._view, hello.node_id, self._open_blob, self.drainer)
        networks = NodeNews(self._view, hello.node_id, self._directory)
        session = AgentSession(
            hello,
            stream,
            assignments,
            networks,
            self._entrances,
            self._sites,
            self._submit,
            self._grace_seconds,
            address,
            self._now,
            self.drainer.look,
        )
        if former := self._sessions.get(hello.node_id):
            former.end("a newer session of this node has opened")
        self._sessions[hello.node_id] = session
        self.drainer.connected(hello.node_id)
        self._liveness.opened(hello.node_id)
        why: StackdError | None = None
        try:
            await self._register(hello, address, node)
            for copy in self._view.volumes_on(hello.node_id):
                if copy.removing:
                    session.remove_volume(copy.name)
            await session.run(self._welcome(hello.node_id))
        except StackdError as error:
            why = error
            raise
        finally:
            self._forget(session, silent=isinstance(why, HeartbeatFailure))

    def _welcome(self, node_id: NodeId) -> Welcome:
        cluster = self._view.cluster
        lease = cluster.lease_ns if cluster is not None else Duration(0)
        standing = standing_of(self._view, node_id, self._managers)
        return Welcome(session=str(next(self._numbers)), heartbeat_ns=self._heartbeat, lease_ns=lease, standing=standing)

    async def _register(self, hello: Hello, address: str, node: Node | None) -> None:
        """Make the node known and READY."""
        registration = RegisterNode(
            id=hello.node_id,
            description=hello.description,
            address=address,
            node=node,
            certificate=hello.certificate,
            version=hello.version,
            trouble=hello.trouble,
            remark=remark_on(hello, self._now),
        )
        reply = await self._submit(registration)
        if isinstance(reply, Rejected):
            raise StackdError(reply.code, reply.message)
        if hello.node_id not in self._view.nodes:  # a removal in the same entry leaves no trace that `notice` could see
            raise StackdError("node.unknown", _REMOVED)

    def _forget(self, session: AgentSession, *, silent: bool) -> None:
        if self._sessions.get(session.node_id) is not session:
            return
        del self._sessions[session.node_id]
        if session.confirmations is not None:
            self.drainer.disconnected(session.node_id)
        if self._stopping:
            return
        if silent:
            self._liveness.silent(session.node_id)
        else:
            self._liveness.lost(session.node_id, "the node's connection was lost", session.heard_at)

    def _touch(self, node_id: NodeId, task_id: TaskId) -> None:
        if session := self._sessions.get(node_id):
            session.touch(task_id)


async def turn_away(stream: Stream[FromAgent, FromManager], goodbye: Goodbye) -> None:
    """Send an agent away that has just opened a stream. It speaks first: a stream that ended while its hello is under way would
    take the goodbye, and where the leader is, with it."""
    try:
        async with asyncio.timeout(STOP_SECONDS):
            await stream.receive()
    except (StackdError, TimeoutError):
        pass  # whatever it has to say, it isn't for this manager
    await _say_goodbye(stream, goodbye)
    await stream.close()


async def _say_goodbye(stream: Stream[FromAgent, FromManager], goodbye: Goodbye) -> None:
    try:
        async with asyncio.timeout(STOP_SECONDS):
            await stream.send(goodbye)
    except (StreamClosed, TimeoutError):
        pass  # it has gone, or doesn't listen

"""The work that a manager does only as the Raft leader: serving agent sessions and running the background controllers.

Each term as leader starts a new dispatcher, built from the cluster state and with no sessions. Nothing starts before the term's
first log entry is applied, and everything stops as soon as another manager is elected. An agent that connects to a follower is
redirected to the leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from stackd.api.agent.messages import FromAgent, FromManager, Goodbye
from stackd.api.rpc.stream import Stream
from stackd.base.errors import Unavailable
from stackd.base.ids import NodeId
from stackd.base.time import Duration
from stackd.engine.state.model import Node
from stackd.engine.state.store import Changes
from stackd.manager.core.controller import Controller
from stackd.manager.core.faults import Work
from stackd.manager.core.interfaces import OpenBlob
from stackd.manager.core.writer import Writer
from stackd.manager.dispatcher.dispatcher import HEARTBEAT, Dispatcher, ProbeHost, reject_agent
from stackd.manager.dispatcher.reports import Now
from stackd.manager.dispatcher.session import AgentSession
from stackd.raft.consensus import Consensus

NOT_LEADER = "this manager is not the leader"

_DISPATCH = Work("dispatcher", "serve the nodes", "cluster")


class LeaderRole:
    """Starts the dispatcher and `controllers` each time this manager becomes the leader, and stops them when the term ends.

    `leader_address` returns the known leader's address, or "". `now` is this host's clock, used to detect clock skew on nodes.
    `on_failure` is called with a controller's name when that controller fails. The secrets of mirrors derive from `mirror_key`.
    """

    def __init__(
        self,
        writer: Writer,
        consensus: Consensus,
        open_blob: OpenBlob,
        mirror_key: bytes,
        leader_address: Callable[[], str],
        heartbeat: Duration = HEARTBEAT,
        controllers: Sequence[Controller] = (),
        now: Now | None = None,
        on_failure: Callable[[str], None] = lambda _name: None,
        probe: ProbeHost | None = None,
    ) -> None:
        self._probe = probe
        self._writer = writer
        self._consensus = consensus
        self._open_blob = open_blob
        self._mirror_key = mirror_key
        self._leader_address = leader_address
        self._heartbeat = heartbeat
        self.controllers = controllers
        self._on_failure = on_failure
        self._now = now
        self._dispatcher: Dispatcher | None = None
        self._missed: asyncio.Future[None] | None = None
        """Future that fails if the dispatcher raises while processing an applied Raft log entry. Its indexes are then out of
        date, so it must be restarted.
        """
        writer.listen(self._notice)

    @property
    def dispatcher(self) -> Dispatcher | None:
        """Return the current term's dispatcher, or None if this manager is not the leader."""
        return self._dispatcher

    async def run(self) -> None:
        """Start the dispatcher and controllers whenever this manager becomes the Raft leader, and stop them when it loses
        leadership, until cancelled.
        """
        async with asyncio.TaskGroup() as group:
            current: asyncio.Task[None] | None = None
            async for change in self._consensus.leadership():
                if current is not None:
                    current.cancel()
                    self._step_down(group)
                current = group.create_task(self._lead(group), name="sessions") if change.is_leader else None

    async def serve(
        self,
        stream: Stream[FromAgent, FromManager],
        *,
        address: str = "",
        node: Node | None = None,
        peer: NodeId | None = None,
    ) -> None:
        """Serve an agent session (see `Dispatcher.serve`), or redirect the agent to the leader."""
        if self._dispatcher is not None:
            await self._dispatcher.serve(stream, address=address, node=node, peer=peer)
            return
        await reject_agent(stream, Goodbye(reason=NOT_LEADER, leader=self._leader_address()))

    def session(self, node_id: NodeId) -> AgentSession:
        """Return the session of a node. Raises Unavailable if this manager is not the leader or the node is not connected."""
        if self._dispatcher is None:
            raise Unavailable("manager.no_leader", NOT_LEADER, hint="try again in a moment")
        return self._dispatcher.session(node_id)

    async def close(self) -> None:
        """End all agent sessions, telling the agents that this manager is stopping. Call this before cancelling `run`."""
        former, self._dispatcher = self._dispatcher, None
        if former is not None:
            await former.stop()

    async def _lead(self, goodbyes: asyncio.TaskGroup) -> None:
        await self._writer.wait_ready()
        faults = self._writer.faults
        dispatcher = faults.attempt(_DISPATCH, self._start_dispatcher, lambda _: None)  # agents may connect at once

        async def dispatch() -> None:
            nonlocal dispatcher
            current, dispatcher = dispatcher or self._start_dispatcher(), None
            faults.clear(_DISPATCH)
            await self._dispatch(current, goodbyes)

        async with asyncio.TaskGroup() as group:
            for controller in self.controllers:
                group.create_task(controller.run(self._on_failure, faults), name=f"controller {controller.name}")
            await faults.keep_running(_DISPATCH, dispatch)

    def _start_dispatcher(self) -> Dispatcher:
        writer = self._writer
        self._dispatcher = Dispatcher(
            writer.view,
            writer.submit,
            self._open_blob,
            self._mirror_key,
            self._heartbeat,
            self._now,
            writer.faults,
            writer.ingress_activity,
            self._probe,
        )
        self._missed = asyncio.get_running_loop().create_future()
        return self._dispatcher

    async def _dispatch(self, dispatcher: Dispatcher, goodbyes: asyncio.TaskGroup) -> None:
        """Run a dispatcher until it raises, either by itself or while processing a Raft log entry. Then end its agent sessions,
        so that the agents reconnect to a new one.
        """
        assert self._missed is not None
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(dispatcher.run(), name="dispatcher")
                await self._missed
        except Exception:
            if self._dispatcher is dispatcher:
                self._dispatcher = None
                goodbyes.create_task(
                    dispatcher.stop("the manager is restarting its task dispatcher after an internal error"), name="goodbye"
                )
            raise

    def _step_down(self, group: asyncio.TaskGroup) -> None:
        """End the agent sessions of a finished leader term in the background, so that a new term need not wait for them."""
        former, self._dispatcher = self._dispatcher, None
        if former is not None:
            group.create_task(former.stop(NOT_LEADER, self._leader_address()), name="goodbye")

    def _notice(self, changes: Changes) -> None:
        if self._dispatcher is not None and self._missed is not None and not self._missed.done():
            try:
                self._dispatcher.notice(changes)
            except Exception as error:
                self._missed.set_exception(error)
        for controller in self.controllers if self._writer.is_leader else ():
            controller.notice(changes)

"""Applies the leader's messages to the parts of a node, and starts the senders of each session."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

from stackd.agent.host_shutdown import HostShutdown
from stackd.agent.logs.archive import LogArchive
from stackd.agent.mirrors.node import NodeMirrors
from stackd.agent.networking import NodeNetworking
from stackd.agent.offline.mode import OfflineMode
from stackd.agent.session.heartbeats import Heartbeats
from stackd.agent.session.requests import RequestRouter, RequestTargets
from stackd.agent.tasks.lease_keeper import LeaseKeeper
from stackd.agent.tasks.status_reporter import StatusReporter
from stackd.agent.tasks.task_set import TaskSet
from stackd.api.agent.messages import (
    DUPLICATE_NODE,
    Assignments,
    FromAgent,
    FromManager,
    Goodbye,
    Hello,
    LeaseRenewal,
    NodeConfig,
    SessionMessage,
    Welcome,
)
from stackd.api.agent.mirrors import MirrorAssignments
from stackd.api.agent.networks import NetworkBarrier, NetworkBarrierAck
from stackd.api.rpc.stream import Stream
from stackd.base.time import Duration
from stackd.engine.state.task_state import TaskState
from stackd.ingress.desired_state import NodeIngress
from stackd.net.desired_state import NodeNetworks
from stackd.net.routing_mesh.desired_state import NodeMeshPorts

log = logging.getLogger(__name__)

ROUTING_SECONDS = 5.0
"""Maximum wait for this node's routing before a new session stops tasks. The lease's renewals wait too, and it lasts 15."""


@dataclass(kw_only=True)
class NodeSessionHandler:
    """The `SessionHandler` of a node. A session brings a complete set of assignments, and then incremental updates."""

    tasks: TaskSet
    lease: LeaseKeeper
    reporter: StatusReporter
    heartbeats: Heartbeats
    networking: NodeNetworking
    mirrors: NodeMirrors | None
    shutdown: HostShutdown
    offline: OfflineMode | None
    targets: RequestTargets
    archive: LogArchive | None
    on_config: Callable[[NodeConfig], None]
    _hello_number: int = field(default=0, init=False)

    async def hello(self) -> Hello:
        hello, self._hello_number = await self.heartbeats.hello(self.tasks, self.lease)
        return hello

    def on_welcome(self, welcome: Welcome) -> None:
        self.lease.renew(self._hello_number, welcome.lease_ns)
        self._apply_config(welcome.standing)

    def on_refusal(self, goodbye: Goodbye) -> None:
        """Remove this host's tasks if another host runs them under the same identity."""
        if goodbye.code == DUPLICATE_NODE:
            self.tasks.apply(Assignments(sequence=0, complete=True))

    def on_disconnect(self) -> None:
        if self.offline is not None:
            self.offline.on_disconnect()

    def serve(
        self, stream: Stream[FromManager, FromAgent], heartbeat: Duration, group: asyncio.TaskGroup
    ) -> Callable[[SessionMessage], Awaitable[None]]:
        group.create_task(self.reporter.run(stream))
        group.create_task(self.tasks.inventory.run(self.heartbeats.send_now))
        group.create_task(self.heartbeats.run(stream, self.tasks, self.lease, heartbeat))
        if self.mirrors is not None:
            self.mirrors.serve(stream, group)
        requests = RequestRouter(self.targets, stream, group)

        async def handle(message: SessionMessage) -> None:
            match message:
                case Assignments():
                    if message.complete and self._stops_tasks(message):
                        await self._wait_for_routing()
                    self._apply_assignments(message)
                case LeaseRenewal():
                    self.lease.renew(message.number)
                    self.shutdown.on_renewal(message)
                case NodeConfig():
                    self._apply_config(message)
                case NodeNetworks():
                    self.networking.networks.apply(message)
                    if message.peers:
                        group.create_task(self._report_keys())
                case NodeMeshPorts():
                    if message.complete and (message.tunnel is not None) != self.networking.mesh.uses_tunnel:
                        group.create_task(self._report_mesh())
                    self.networking.mesh.apply(message)
                case NodeIngress():
                    self.networking.ingress.apply(message)
                case NetworkBarrier():
                    group.create_task(self._acknowledge(message, stream))
                case MirrorAssignments():
                    assert self.mirrors is not None  # or the node wouldn't have the feature
                    self.mirrors.assign(message)
                case _:
                    requests.handle(message)

        return handle

    def _stops_tasks(self, complete: Assignments) -> bool:
        staying = {task.id for task in complete.tasks if task.desired <= TaskState.COMPLETE}
        return any(runner.assignment.id not in staying for runner in self.tasks.started())

    async def _wait_for_routing(self) -> None:
        """Wait until this node sends no more connections to the tasks that were replaced while it was away.

        The leader delays a stop until the nodes have applied the new routing, but it doesn't wait for a node that is down.
        """
        try:
            async with asyncio.timeout(ROUTING_SECONDS):
                await self.networking.wait_applied()
        except TimeoutError:
            log.warning("timed out applying the routing, stopping tasks anyway: seconds=%s", ROUTING_SECONDS)

    def _apply_assignments(self, message: Assignments) -> None:
        self.tasks.apply(message)
        self.lease.save()
        if message.complete:
            self.reporter.resync((task.status for task in message.tasks), self.tasks.statuses())
            if self.offline is not None:
                self.offline.on_assignments()

    def _apply_config(self, config: NodeConfig) -> None:
        if self.networking.monitor is not None:
            self.networking.monitor.set_peers(config.probe_peers)
        if self.archive is not None:
            self.archive.set_retention(config.log_retention)
        self.on_config(config)

    async def _acknowledge(self, barrier: NetworkBarrier, stream: Stream[FromManager, FromAgent]) -> None:
        await self.networking.wait_applied()
        await stream.send(NetworkBarrierAck(number=barrier.number))

    async def _report_keys(self) -> None:
        """Wait until the latest list of WireGuard peers is in the kernel, then report this node's key state in an immediate
        heartbeat, because other nodes are waiting for it.
        """
        await self.networking.networks.wait_applied()
        self.heartbeats.describe_now()

    async def _report_mesh(self) -> None:
        """Report at once that the routing mesh has moved into or out of the tunnel, because the next stage waits for it."""
        await self.networking.mesh.wait_applied()
        self.heartbeats.describe_now()

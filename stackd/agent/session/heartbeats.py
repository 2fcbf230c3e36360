"""Tells the leader about this node: everything in `Hello`, and then the changes in heartbeats."""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Callable

from stackd import __version__
from stackd.agent.ingress import IngressNode
from stackd.agent.node_describer import NodeDescriber
from stackd.agent.tasks.lease_keeper import LeaseKeeper
from stackd.agent.tasks.task_set import TaskSet
from stackd.api.agent.messages import FromAgent, FromManager, Heartbeat, Hello
from stackd.api.rpc.stream import Stream
from stackd.base.ids import NodeId
from stackd.base.time import SECOND, Duration, SteadyClock
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeCertificate
from stackd.util.retry import wait_event

DESCRIBE_INTERVAL_SECONDS = 20.0
"""Interval at which the agent collects the node's platform, resources and features again, to report any change (semantics
17).
"""

HEARTBEAT_SPREAD = 0.1
"""Maximum fraction by which a node shortens its heartbeat period (semantics 16). The amount depends on the node ID, so nodes
that lost their leader at the same time don't send heartbeats in lockstep.
"""


class Heartbeats:
    """Composes a node's `Hello` and sends its heartbeats. `certificate` returns the node's current certificate. Setting `due`
    sends a heartbeat at once.
    """

    def __init__(
        self,
        node_id: NodeId,
        clock: SteadyClock,
        describer: NodeDescriber,
        ingress: IngressNode,
        certificate: Callable[[], NodeCertificate | None],
        due: asyncio.Event,
    ) -> None:
        self._node_id = node_id
        self._clock = clock
        self._describer = describer
        self._ingress = ingress
        self._certificate = certificate
        self._due = due
        self._sent_certificate: NodeCertificate | None = None
        self.is_daemon_stopping = False

    def send_now(self) -> None:
        self._due.set()

    def describe_now(self) -> None:
        """Collect the node's description again, and send any change in an immediate heartbeat."""
        self._describer.is_stale = True
        self._due.set()

    async def hello(self, tasks: TaskSet, lease: LeaseKeeper) -> tuple[Hello, int]:
        """Return a session's first message, and the number under which it counts as a heartbeat for the lease."""
        await self._describer.refresh()
        volumes = await tasks.inventory.first_report(can_inspect=not self._describer.is_stale)
        number = lease.begin_heartbeat()
        self._sent_certificate = self._certificate()
        hello = Hello(
            node_id=self._node_id,
            description=self._describer.description,
            version=__version__,
            certificate=self._sent_certificate,
            trouble=self._describer.condition,
            remark=self._describer.warning,
            at=self._clock.now(),
            volumes=volumes,
            running=tuple(status.id for status in tasks.statuses().values() if status.state is TaskState.RUNNING),
        )
        return hello, number

    async def run(self, stream: Stream[FromManager, FromAgent], tasks: TaskSet, lease: LeaseKeeper, period: Duration) -> None:
        """Send periodic heartbeats, with any changes to the node's description, certificate and health."""
        described_at = _now()
        seconds = period / SECOND * (1 - HEARTBEAT_SPREAD * zlib.crc32(self._node_id.encode()) / 2**32)
        while True:
            await wait_event(self._due, seconds)
            self._due.clear()
            if self._ingress.is_down != self._describer.description.is_proxy_down:
                self._describer.is_stale = True
            if tasks.inventory.unmarked != self._describer.unmarked_volumes:
                self._describer.unmarked_volumes = tasks.inventory.unmarked
                self._describer.is_stale = True
            changed = None
            if _now() - described_at >= DESCRIBE_INTERVAL_SECONDS or self._describer.is_stale:
                described_at = _now()
                changed = await self._describer.refresh()
            number = lease.begin_heartbeat()
            heartbeat = Heartbeat(
                description=changed,
                number=number,
                certificate=self._renewed_certificate(),
                trouble=self._describer.condition,
                remark=self._describer.warning,
                at=self._clock.now(),
                traffic=self._ingress.take_traffic(),
                volumes=tasks.inventory.take_report(),
                is_daemon_stopping=self.is_daemon_stopping,
            )
            await stream.send(heartbeat)

    def _renewed_certificate(self) -> NodeCertificate | None:
        """Return the node's certificate if it has changed since it was last sent to the manager, else None."""
        present = self._certificate()
        if present == self._sent_certificate:
            return None
        self._sent_certificate = present
        return present


def _now() -> float:
    """Return the event loop's monotonic time, in seconds."""
    return asyncio.get_running_loop().time()

"""The agent's connection to the leading manager: sessions, heartbeats and message dispatch.

Tasks and sessions are independent. Task runners work with or without a manager, so a lost connection affects no task. Each
session opens with `Hello`, receives a complete set of assignments, and then incremental updates. Any error ends the session,
and the next one starts from scratch.
"""

from __future__ import annotations

import asyncio
import logging
import zlib
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import assert_never

from stackd import __version__
from stackd.agent.exec import Commands
from stackd.agent.executor.base import Executor
from stackd.agent.ingress import EntryNode
from stackd.agent.logs import LogStreams
from stackd.agent.node_describer import NodeDescriber
from stackd.agent.routing_mesh import PortMesh, report_networks, say_settled
from stackd.agent.swarm_migration import take_step
from stackd.agent.tasks.lease_keeper import LeaseKeeper
from stackd.agent.tasks.mounted_files import SideFiles
from stackd.agent.tasks.state_store import TaskStateStore
from stackd.agent.tasks.status_reporter import Reporter
from stackd.agent.tasks.task_set import OutOfStep, Workforce
from stackd.agent.volumes.backups import VolumeKeeper
from stackd.agent.volumes.paused_tasks import Holding
from stackd.agent.volumes.removal import remove_volumes
from stackd.agent.volumes.requests import VolumeWorks
from stackd.api.agent.messages import (
    Assignments,
    CommandInput,
    CommandRequest,
    FromAgent,
    FromManager,
    Goodbye,
    Heartbeat,
    Hello,
    LeaseRenewal,
    LogRequest,
    NetworkBarrier,
    NetworkStatusRequest,
    NodeConfig,
    RemoveVolumes,
    SwarmMigrationRequest,
    Welcome,
)
from stackd.api.agent.volumes import VolumeRequest
from stackd.api.rpc.stream import Stream, StreamClosed
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import Entropy, NodeId
from stackd.base.time import SECOND, Duration, SteadyClock
from stackd.engine.state.values import NodeCertificate
from stackd.ingress.desired_state import NodeIngress
from stackd.net.desired_state import NodeNetworks
from stackd.net.routing_mesh.desired_state import NodeMeshPorts
from stackd.util.retry import Backoff, wait_event

log = logging.getLogger(__name__)

BACKOFF_FIRST_SECONDS = 0.1
BACKOFF_MAX_SECONDS = 8.0
"""Bounds of the exponential backoff between connection attempts (semantics 17). Each delay is randomly shortened by up to half,
so that nodes don't all reconnect at once.
"""

WELCOME_SECONDS = 10.0
"""Timeout for the manager's response to `Hello`."""

SILENT_HEARTBEATS = 3
"""Number of heartbeat periods without any message after which the session is closed. The manager is either down, or has dropped
the session without closing the connection.
"""

DESCRIBE_SECONDS = 20.0
"""Interval between refreshes of the node description (semantics 17)."""

HEARTBEAT_SPREAD = 0.1
"""Maximum fraction by which a node shortens its heartbeat period (semantics 16). The amount depends on the node ID, so nodes
that lost their leader at the same time don't send heartbeats in lockstep.
"""

Connect = Callable[[], Awaitable[Stream[FromManager, FromAgent]]]


class Agent:
    """The agent of one node. `connect` opens a stream to the leading manager, and raises StackdError if there is no leader."""

    def __init__(
        self,
        node_id: NodeId,
        executor: Executor,
        connect: Connect,
        state: TaskStateStore,
        clock: SteadyClock,
        entropy: Entropy,
        *,
        certificate: Callable[[], NodeCertificate | None] = lambda: None,
        heed: Callable[[NodeConfig], None] = lambda _standing: None,
        dismissed: Callable[[Goodbye], None] = lambda _goodbye: None,
        files: SideFiles | None = None,
        mesh: PortMesh | None = None,
        cache: Path | None = None,
    ) -> None:
        """Create an agent.

        `certificate` returns the node's current certificate. `on_config` receives the node's cluster configuration, and
        `on_goodbye` the message with which a manager ends a session. A single-node cluster needs none of these three. `files`
        provides the files that stacks from git mount. `cache` is restic's cache directory; without it the node can't make
        backups.
        """
        self._node_id = node_id
        self._executor = executor
        self._connect = connect
        self._state = state
        self._clock = clock
        self._entropy = entropy
        self._certificate = certificate
        self._heed = heed
        self._dismissed = dismissed
        self._files = files
        self._mesh = mesh or PortMesh()
        self._cache = cache
        self._entry = EntryNode(executor.networks)
        self._redirected = False
        self._shown: NodeCertificate | None = None
        self._reporter = Reporter()
        self._describer = NodeDescriber(
            node_id,
            executor,
            state,
            self._mesh,
            self._entry,
            fetches_files=files is not None,
            has_backup_cache=cache is not None,
        )
        self._welcomed = False
        self._workforce: Workforce | None = None
        self._keeper: VolumeKeeper | None = None
        self._news = asyncio.Event()
        self._contact: asyncio.Task[None] | None = None
        self._trouble = "not connected yet"
        """The reason why the agent has no session, or "" while it has one."""

    @property
    def message(self) -> str:
        """Return a one-line status if the node has no manager, else "".

        The status counts the tasks that are blocked on a manager. For example, secrets are never on disk, so a restart loses
        them.
        """
        if not self._trouble:
            return ""
        waiting = self._workforce.waiting() if self._workforce is not None else []
        told = f"not connected to a manager: {self._trouble}"
        return f"{told}; blocked tasks: {len(waiting)} (the first needs {waiting[0]})" if waiting else told

    @property
    def mended(self) -> int:
        """Return how many times network state on this host was repaired after another program changed it."""
        return self._executor.networks.mended + self._mesh.mended

    def names_seconds(self, share: float) -> float:
        """Return the given quantile of the time that recent ingress route changes took to go live, in seconds."""
        return self._entry.seconds(share)

    def tell(self) -> None:
        """Send a heartbeat now instead of at the next period, for example to report a renewed certificate."""
        self._news.set()

    async def clear(self) -> None:
        """Disconnect from the managers and remove all tasks and networks from this host. Used when the node leaves its
        cluster.
        """
        if self._contact is not None:
            self._contact.cancel()
            await asyncio.wait([self._contact])
        if self._workforce is not None:
            self._workforce.apply(Assignments(sequence=0, complete=True))
            await self._workforce.wait_idle()
        self._executor.networks.heed(NodeNetworks(generation=0, complete=True, peers=(), guests=()))
        await self._entry.remove()
        await self._mesh.remove()

    async def wait_idle(self) -> None:
        """Wait until no task is left on this host. A task's record in the store may be deleted before its container is."""
        if self._workforce is not None:
            await self._workforce.wait_idle()

    async def run(self) -> None:
        """Adopt the existing tasks, then stay connected to a manager until cancelled. Tasks keep running after the agent
        stops.
        """
        self._executor.networks.set_status_callback(self._reporter.put)
        await self._executor.start()
        migration = self._executor.migration
        await self._mesh.open(lambda service: migration is not None and migration.is_redirected(service))
        try:
            async with asyncio.TaskGroup() as group:
                workforce = Workforce(
                    self._node_id, self._executor, self._state, self._reporter.put, self._clock, group, files=self._files
                )
                self._workforce = workforce
                lease = LeaseKeeper(self._node_id, self._state, self._clock, workforce)
                group.create_task(lease.run(), name="lease")
                await workforce.restore()
                holding = Holding(self._state, workforce.worker)
                self._keeper = VolumeKeeper(
                    self._executor.volumes, workforce, holding, lambda: self._describer.description.hostname
                )
                group.create_task(holding.run(), name="paused tasks")
                await self._describer.probe_health()
                group.create_task(self._describer.monitor_health(self._news.set), name="health")
                self._contact = group.create_task(self._keep_in_touch(workforce, lease), name="contact")
        finally:
            await self._entry.close()
            await self._mesh.close()
            await self._executor.close()

    async def _keep_in_touch(self, workforce: Workforce, lease: LeaseKeeper) -> None:
        backoff = Backoff(BACKOFF_FIRST_SECONDS, BACKOFF_MAX_SECONDS, lambda: 1 - self._entropy.getrandbits(16) / 2**16)
        while True:
            self._welcomed = self._redirected = False
            why = self._trouble = await self._session(workforce, lease)
            if self._welcomed or self._redirected:
                backoff.reset()
            log.info("no manager connection: node=%s reason=%s", self._node_id, why)
            await asyncio.sleep(backoff.next_delay())

    async def _session(self, workforce: Workforce, lease: LeaseKeeper) -> str:
        """Run one session and return the reason why it ended. Errors are returned, not raised, so that the caller
        reconnects.
        """
        try:
            return await self._hold(await self._connect(), workforce, lease)
        except StackdError as error:
            return error.message
        except Exception as exc:
            log.exception("session failed unexpectedly: node=%s", self._node_id)
            return f"internal error: {type(exc).__name__}"

    async def _hold(self, stream: Stream[FromManager, FromAgent], workforce: Workforce, lease: LeaseKeeper) -> str:
        try:
            welcome = await self._open(stream, lease)
            self._welcomed = True
            self._trouble = ""
            return await self._serve(stream, welcome, workforce, lease)
        finally:
            await stream.close()

    async def _open(self, stream: Stream[FromManager, FromAgent], lease: LeaseKeeper) -> Welcome:
        await self._describer.refresh()
        number = lease.begin_heartbeat()
        self._shown = self._certificate()
        hello = Hello(
            node_id=self._node_id,
            description=self._describer.description,
            version=__version__,
            certificate=self._shown,
            trouble=self._describer.condition,
            remark=self._describer.warning,
            at=self._clock.now(),
        )
        await stream.send(hello)
        try:
            async with asyncio.timeout(WELCOME_SECONDS):
                answer = await stream.receive()
        except TimeoutError:
            raise Unavailable("agent.manager.silent", "timed out waiting for the manager") from None
        match answer:
            case Welcome():
                lease.renew(number, answer.lease_ns)
                self._heed(answer.standing)
                return answer
            case Goodbye():
                raise self._dismissal(answer)
            case (
                Assignments()
                | LogRequest()
                | LeaseRenewal()
                | NodeConfig()
                | RemoveVolumes()
                | NodeNetworks()
                | NodeMeshPorts()
                | NodeIngress()
                | NetworkBarrier()
                | NetworkStatusRequest()
                | CommandRequest()
                | CommandInput()
                | VolumeRequest()
                | SwarmMigrationRequest()
            ):
                raise OutOfStep("the manager's first message was not Welcome")
            case unknown:
                assert_never(unknown)

    async def _serve(
        self, stream: Stream[FromManager, FromAgent], welcome: Welcome, workforce: Workforce, lease: LeaseKeeper
    ) -> str:
        """Run the status reporter, the heartbeats and the message loop until one of them fails. Return the reason."""
        why = "the session has ended"
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._reporter.run(stream))
                group.create_task(self._beat(stream, lease, welcome.heartbeat_ns))
                silence_seconds = SILENT_HEARTBEATS * welcome.heartbeat_ns / SECOND
                await self._listen(stream, workforce, lease, silence_seconds, group)
        except* StackdError as errors:
            why = _first(errors)
        _pass_on_cancellation()
        return why

    async def _listen(
        self,
        stream: Stream[FromManager, FromAgent],
        workforce: Workforce,
        lease: LeaseKeeper,
        silence_seconds: float,
        group: asyncio.TaskGroup,
    ) -> None:
        logs, commands = LogStreams(workforce.worker, stream, group), Commands(workforce.worker, stream, group)
        volumes = None if self._keeper is None or self._cache is None else VolumeWorks(self._keeper, self._cache, stream, group)
        while True:
            match message := await _next(stream, silence_seconds):
                case Assignments():
                    workforce.apply(message)
                    lease.save()
                    if message.complete:
                        self._reporter.compare((task.status for task in message.tasks), workforce.statuses())
                case LogRequest():
                    logs.handle(message)
                case CommandRequest():
                    commands.begin(message)
                case CommandInput():
                    commands.handle(message)
                case VolumeRequest():
                    if volumes is not None:
                        volumes.handle(message)
                case RemoveVolumes():
                    group.create_task(remove_volumes(self._executor.volumes, message, stream))
                case NodeNetworks(peers=peers):
                    self._executor.networks.heed(message)
                    if peers:
                        group.create_task(self._tell_of_keys())
                case NetworkBarrier(number=number):
                    group.create_task(say_settled(self._executor.networks, self._mesh, self._entry, number, stream))
                case NetworkStatusRequest(request=request):
                    group.create_task(report_networks(self._executor.networks, request, stream))
                case SwarmMigrationRequest():
                    group.create_task(take_step(self._executor.migration, self._mesh, message, stream))
                case NodeMeshPorts():
                    self._mesh.heed(message)
                case NodeIngress():
                    self._entry.heed(message)
                case LeaseRenewal(number=number):
                    lease.renew(number)
                case NodeConfig():
                    self._heed(message)
                case Goodbye():
                    raise self._dismissal(message)
                case Welcome():
                    raise OutOfStep("the manager sent Welcome twice")
                case unknown:
                    assert_never(unknown)

    async def _tell_of_keys(self) -> None:
        """Report this node's WireGuard key state once a peer update is applied, because other nodes are waiting for it."""
        await self._executor.networks.settle()
        self._describer.is_stale = True
        self._news.set()

    def _dismissal(self, goodbye: Goodbye) -> StreamClosed:
        """Handle a manager's Goodbye, and return the error that ends the session. A redirect to the leader resets the
        backoff.
        """
        self._redirected = bool(goodbye.leader)
        self._dismissed(goodbye)
        return StreamClosed(goodbye.reason)

    async def _beat(self, stream: Stream[FromManager, FromAgent], lease: LeaseKeeper, period: Duration) -> None:
        """Send periodic heartbeats, with any changes to the node's description, certificate and health."""
        looked_at = _now()
        seconds = period / SECOND * (1 - HEARTBEAT_SPREAD * zlib.crc32(self._node_id.encode()) / 2**32)
        while True:
            await wait_event(self._news, seconds)
            self._news.clear()
            changed = None
            if _now() - looked_at >= DESCRIBE_SECONDS or self._describer.is_stale:
                looked_at = _now()
                changed = await self._describer.refresh()
            number = lease.begin_heartbeat()
            beat = Heartbeat(
                description=changed,
                number=number,
                certificate=self._renewed_certificate(),
                trouble=self._describer.condition,
                remark=self._describer.warning,
                at=self._clock.now(),
            )
            await stream.send(beat)

    def _renewed_certificate(self) -> NodeCertificate | None:
        """Return the node's certificate if it has changed since it was last sent to the manager, else None."""
        present = self._certificate()
        if present == self._shown:
            return None
        self._shown = present
        return present


async def _next(stream: Stream[FromManager, FromAgent], silence_seconds: float) -> FromManager:
    try:
        async with asyncio.timeout(silence_seconds):
            return await stream.receive()
    except TimeoutError:
        raise Unavailable("agent.manager.silent", "timed out waiting for the manager") from None


def _now() -> float:
    """Return the event loop's monotonic time, in seconds."""
    return asyncio.get_running_loop().time()


def _pass_on_cancellation() -> None:
    """Raise CancelledError if the current task is being cancelled.

    If a child fails just as its TaskGroup is cancelled, the group raises the failure and drops the cancellation. This happens
    when the manager sends Goodbye while the daemon shuts down.
    """
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        raise asyncio.CancelledError


def _first(errors: BaseExceptionGroup[StackdError]) -> str:
    first = errors.exceptions[0]
    return _first(first) if isinstance(first, BaseExceptionGroup) else first.message

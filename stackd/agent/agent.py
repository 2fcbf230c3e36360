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
from stackd.agent.exec import ExecHandler
from stackd.agent.executor.base import Executor
from stackd.agent.host_monitor import HostMonitor
from stackd.agent.host_shutdown import HostShutdown
from stackd.agent.ingress import IngressNode
from stackd.agent.logs.archive import LogArchive
from stackd.agent.logs.search import NodeLogs
from stackd.agent.logs.streams import LogStreams
from stackd.agent.node_describer import NodeDescriber
from stackd.agent.offline.mode import OfflineMode, OfflineSettings
from stackd.agent.routing_mesh import RoutingMeshNode, acknowledge_barrier, report_networks
from stackd.agent.swarm_migration import handle_migration_request
from stackd.agent.tasks.lease_keeper import LeaseKeeper
from stackd.agent.tasks.mounted_files import MountedFiles
from stackd.agent.tasks.runner import TaskRunner
from stackd.agent.tasks.state_store import TaskStateStore
from stackd.agent.tasks.status_reporter import StatusReporter
from stackd.agent.tasks.task_set import OutOfSequence, TaskSet
from stackd.agent.usage.sampler import UsageSampler
from stackd.agent.volumes.backups import VolumeBackupRunner
from stackd.agent.volumes.paused_tasks import PausedTasks
from stackd.agent.volumes.removal import remove_volumes
from stackd.agent.volumes.requests import VolumeRequestHandler
from stackd.api.agent.logs import LogLookup, LogSearch
from stackd.api.agent.messages import (
    DUPLICATE_NODE,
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
    RetainedImages,
    SwarmMigrationRequest,
    Welcome,
)
from stackd.api.agent.usage import UsageRequest
from stackd.api.agent.volumes import VolumeRequest
from stackd.api.rpc.stream import Stream, StreamClosed
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import Entropy, NodeId
from stackd.base.time import SECOND, Duration, SteadyClock
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeCertificate, NodeDescription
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

WELCOME_TIMEOUT_SECONDS = 10.0
"""Timeout for the manager's response to the agent's first message on a new connection (`Hello`)."""

SILENT_HEARTBEATS = 3
"""Number of heartbeat periods without any message after which the session is closed. The manager is either down, or has dropped
the session without closing the connection.
"""

DESCRIBE_INTERVAL_SECONDS = 20.0
"""Interval at which the agent collects the node's platform, resources and features again, to report any change (semantics
17).
"""

HEARTBEAT_SPREAD = 0.1
"""Maximum fraction by which a node shortens its heartbeat period (semantics 16). The amount depends on the node ID, so nodes
that lost their leader at the same time don't send heartbeats in lockstep.
"""

RESTORE_TIMEOUT_SECONDS = 60.0
"""Maximum time that a host shutdown waits for an agent that is still starting."""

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
        data_path_address: Callable[[], str] = str,
        on_config: Callable[[NodeConfig], None] = lambda _standing: None,
        on_goodbye: Callable[[Goodbye], None] = lambda _goodbye: None,
        files: MountedFiles | None = None,
        mesh: RoutingMeshNode | None = None,
        cache: Path | None = None,
        monitor: HostMonitor | None = None,
        access_log: Path | None = None,
        log_archive: Path | None = None,
        offline: OfflineSettings | None = None,
    ) -> None:
        """Create an agent.

        `certificate` returns the node's current certificate. `on_config` receives the node's cluster configuration, and
        `on_goodbye` the message with which a manager ends a session. A single-node cluster needs none of these three. `files`
        provides the files that stacks from git mount. `cache` is restic's cache directory; without it the node can't make
        backups. `monitor` watches the host's firewall and the paths to other nodes. The logs of removed tasks are kept in the
        directory `log_archive`. With `offline` and `monitor`, the node looks after its tasks while it has no leader.
        """
        self._node_id = node_id
        self._executor = executor
        self._connect = connect
        self._state = state
        self._clock = clock
        self._entropy = entropy
        self._certificate = certificate
        self._on_config = on_config
        self._on_goodbye = on_goodbye
        self._files = files
        self._mesh = mesh or RoutingMeshNode()
        self._cache = cache
        self._monitor = monitor
        self._archive = LogArchive(log_archive, clock) if log_archive else None
        self._ingress = IngressNode(executor.networks, access_log, self.send_heartbeat_now)
        self._offline_settings = offline
        self._offline: OfflineMode | None = None
        self._redirected = False
        self._sent_certificate: NodeCertificate | None = None
        self._reporter = StatusReporter()
        self._usage = UsageSampler()
        self._describer = NodeDescriber(
            node_id,
            executor,
            state,
            self._mesh,
            self._ingress,
            fetches_files=files is not None,
            data_path_address=data_path_address,
            has_backup_cache=cache is not None,
            monitor=monitor,
            boot=clock.boot,
        )
        self._welcomed = False
        self._tasks: TaskSet | None = None
        self._backups: VolumeBackupRunner | None = None
        self._heartbeat_due = asyncio.Event()
        self._restored = asyncio.Event()
        """Set once the tasks of the previous agent process have been loaded."""
        self._shutdown = HostShutdown(self.send_heartbeat_now, lambda: not self._disconnect_reason)
        self._connection_task: asyncio.Task[None] | None = None
        self._disconnect_reason = "not connected yet"
        """The reason why the agent has no session with a manager, or "" while it has one."""

    @property
    def message(self) -> str:
        """Return a one-line status if the node isn't connected to a manager, else "".

        The status counts the tasks that can't start until a manager sends them something. For example, secrets are never on
        disk, so they must be sent again after a daemon restart.
        """
        if not self._disconnect_reason:
            return ""
        waiting = self._tasks.waiting() if self._tasks is not None else []
        status = f"not connected to a manager: {self._disconnect_reason}"
        return f"{status}; blocked tasks: {len(waiting)} (the first needs {waiting[0]})" if waiting else status

    @property
    def repair_count(self) -> int:
        """Return how many times network state on this host was repaired after another program changed it."""
        in_firewall = self._monitor.repair_count if self._monitor is not None else 0
        return self._executor.networks.repair_count + self._mesh.repair_count + in_firewall

    @property
    def description(self) -> NodeDescription:
        """Return the latest description of this node, with its warnings."""
        return self._describer.description

    def local_tasks(self) -> list[tuple[TaskRunner, str]]:
        """Return this node's tasks, each with the reason why it waits for a leader, or ""."""
        reasons = self._offline.waiting() if self._offline is not None else {}
        runners = self._tasks.runners() if self._tasks is not None else []
        return [(one, f"it needs {one.waits_for}" if one.waits_for else reasons.get(one.assignment.id, "")) for one in runners]

    async def local_logs(self) -> NodeLogs:
        """Return a reader of this node's logs. Raises Unavailable if the executor doesn't start."""
        return NodeLogs(await self._restored_tasks(), self._archive)

    def ingress_latency_seconds(self, share: float) -> float:
        """Return the given quantile of the time that recent ingress route changes took to go live, in seconds."""
        return self._ingress.latency_seconds(share)

    def send_heartbeat_now(self) -> None:
        """Send a heartbeat now instead of at the next period, for example to report a renewed certificate."""
        self._heartbeat_due.set()

    async def clear(self) -> None:
        """Disconnect from the managers and remove all tasks and networks from this host. Used when the node leaves its
        cluster.
        """
        if self._connection_task is not None:
            self._connection_task.cancel()
            await asyncio.wait([self._connection_task])
        if self._tasks is not None:
            self._tasks.apply(Assignments(sequence=0, complete=True))
            await self._tasks.wait_idle()
        self._executor.networks.apply(NodeNetworks(generation=0, complete=True, peers=(), guests=()))
        await self._ingress.remove()
        await self._mesh.remove()

    async def running_tasks(self) -> tuple[str, ...]:
        """Return the names of the tasks that are starting or running on this host. Raises Unavailable if the executor doesn't
        start.
        """
        return tuple(runner.assignment.name for runner in (await self._restored_tasks()).started())

    async def stop_for_host(self) -> tuple[str, ...]:
        """Stop all of this node's tasks because the host is shutting down, and return the names of those that didn't stop in
        time.
        """
        self._describer.is_host_stopping = True
        return tuple(runner.assignment.name for runner in await self._shutdown.stop_tasks(await self._restored_tasks()))

    async def _restored_tasks(self) -> TaskSet:
        if not await wait_event(self._restored, RESTORE_TIMEOUT_SECONDS) or self._tasks is None:
            raise Unavailable("daemon.tasks.not_stopped", "cannot stop the tasks: the executor has not started")
        return self._tasks

    async def wait_idle(self) -> None:
        """Wait until no task is left on this host. A task's record in the store may be deleted before its container is."""
        if self._tasks is not None:
            await self._tasks.wait_idle()

    async def run(self) -> None:
        """Resume managing the tasks that already exist on this host, then stay connected to a manager until cancelled. Tasks
        keep running after the agent stops.
        """
        self._executor.networks.set_status_callback(self._reporter.put)
        await self._executor.start()
        migration = self._executor.migration
        await self._mesh.open(lambda service: migration is not None and migration.is_redirected(service))
        try:
            if self._monitor is not None:
                await self._monitor.start(self._describe_now)
            async with asyncio.TaskGroup() as group:
                tasks = TaskSet(
                    self._node_id,
                    self._executor,
                    self._state,
                    self._reporter.put,
                    self._clock,
                    group,
                    files=self._files,
                    archive_log=self._archive.add if self._archive else None,
                )
                self._tasks = tasks
                lease = LeaseKeeper(self._node_id, self._state, self._clock, tasks)
                group.create_task(lease.run(), name="lease")
                await tasks.restore()
                self._restored.set()
                paused_tasks = PausedTasks(self._state, tasks.runner)
                self._backups = VolumeBackupRunner(
                    self._executor.volumes, tasks, paused_tasks, lambda: self._describer.description.hostname
                )
                group.create_task(paused_tasks.run(), name="paused tasks")
                await self._describer.probe_health()
                group.create_task(self._describer.monitor_health(self._heartbeat_due.set), name="health")
                if (collector := self._executor.images.collector) is not None:
                    group.create_task(collector.run(self._describer.disk_percent), name="image collector")
                if self._archive is not None:
                    group.create_task(self._archive.run(), name="log archive")
                if self._offline_settings is not None and self._monitor is not None:
                    self._offline = OfflineMode(
                        self._offline_settings, self._clock, tasks, self._mesh, self._ingress, self._monitor
                    )
                    group.create_task(self._offline.run(), name="offline")
                self._connection_task = group.create_task(self._stay_connected(tasks, lease), name="contact")
        finally:
            if self._monitor is not None:
                await self._monitor.close()
            await self._ingress.close()
            await self._mesh.close()
            await self._executor.close()

    async def _stay_connected(self, tasks: TaskSet, lease: LeaseKeeper) -> None:
        backoff = Backoff(BACKOFF_FIRST_SECONDS, BACKOFF_MAX_SECONDS, lambda: 1 - self._entropy.getrandbits(16) / 2**16)
        while True:
            self._welcomed = self._redirected = False
            reason = self._disconnect_reason = await self._run_session(tasks, lease)
            if self._offline is not None:
                self._offline.on_disconnect()
            if self._welcomed or self._redirected:
                backoff.reset()
            log.info("no manager connection: node=%s reason=%s", self._node_id, reason)
            await asyncio.sleep(backoff.next_delay())

    async def _run_session(self, tasks: TaskSet, lease: LeaseKeeper) -> str:
        """Run one session with the manager and return why it ended. Errors are returned, not raised, so that the caller
        reconnects.
        """
        try:
            return await self._use_stream(await self._connect(), tasks, lease)
        except StackdError as error:
            return error.message
        except Exception as exc:
            log.exception("session failed unexpectedly: node=%s", self._node_id)
            return f"internal error: {type(exc).__name__}"

    async def _use_stream(self, stream: Stream[FromManager, FromAgent], tasks: TaskSet, lease: LeaseKeeper) -> str:
        try:
            welcome = await self._handshake(stream, tasks, lease)
            self._welcomed = True
            self._disconnect_reason = ""
            return await self._serve(stream, welcome, tasks, lease)
        finally:
            await stream.close()

    async def _handshake(self, stream: Stream[FromManager, FromAgent], tasks: TaskSet, lease: LeaseKeeper) -> Welcome:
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
        await stream.send(hello)
        try:
            async with asyncio.timeout(WELCOME_TIMEOUT_SECONDS):
                response = await stream.receive()
        except TimeoutError:
            raise Unavailable("agent.manager.silent", "timed out waiting for the manager") from None
        match response:
            case Welcome():
                lease.renew(number, response.lease_ns)
                self._apply_config(response.standing)
                return response
            case Goodbye():
                if response.code == DUPLICATE_NODE:
                    tasks.apply(Assignments(sequence=0, complete=True))
                raise self._handle_goodbye(response)
            case (
                Assignments()
                | LogRequest()
                | LogSearch()
                | LogLookup()
                | UsageRequest()
                | LeaseRenewal()
                | NodeConfig()
                | RemoveVolumes()
                | RetainedImages()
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
                raise OutOfSequence("the manager's first message was not Welcome")
            case unknown:
                assert_never(unknown)

    async def _serve(self, stream: Stream[FromManager, FromAgent], welcome: Welcome, tasks: TaskSet, lease: LeaseKeeper) -> str:
        """Run the status reporter, the heartbeats and the message loop until one of them fails. Return the reason."""
        reason = "the session has ended"
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._reporter.run(stream))
                group.create_task(tasks.inventory.run(self.send_heartbeat_now))
                group.create_task(self._send_heartbeats(stream, tasks, lease, welcome.heartbeat_ns))
                silence_seconds = SILENT_HEARTBEATS * welcome.heartbeat_ns / SECOND
                await self._dispatch_messages(stream, tasks, lease, silence_seconds, group)
        except* StackdError as errors:
            reason = _first_message(errors)
        _propagate_cancellation()
        return reason

    async def _dispatch_messages(
        self,
        stream: Stream[FromManager, FromAgent],
        tasks: TaskSet,
        lease: LeaseKeeper,
        silence_seconds: float,
        group: asyncio.TaskGroup,
    ) -> None:
        logs, commands = LogStreams(NodeLogs(tasks, self._archive), stream, group), ExecHandler(tasks.runner, stream, group)
        volumes = (
            None
            if self._backups is None or self._cache is None
            else VolumeRequestHandler(self._backups, self._cache, stream, group)
        )
        while True:
            match message := await _receive(stream, silence_seconds):
                case Assignments():
                    tasks.apply(message)
                    lease.save()
                    if message.complete:
                        self._reporter.resync((task.status for task in message.tasks), tasks.statuses())
                        if self._offline is not None:
                            self._offline.on_assignments()
                case LogRequest() | LogSearch() | LogLookup():
                    logs.handle(message)
                case UsageRequest():
                    group.create_task(self._usage.report(message, tasks.statuses().values(), stream))
                case CommandRequest():
                    commands.begin(message)
                case CommandInput():
                    commands.handle(message)
                case VolumeRequest():
                    if volumes is not None:
                        volumes.handle(message)
                case RemoveVolumes():
                    group.create_task(remove_volumes(self._backups or self._executor.volumes, message, stream))
                case NodeNetworks(peers=peers):
                    self._executor.networks.apply(message)
                    if peers:
                        group.create_task(self._report_keys())
                case NetworkBarrier(number=number):
                    group.create_task(acknowledge_barrier(self._executor.networks, self._mesh, self._ingress, number, stream))
                case NetworkStatusRequest(request=request):
                    group.create_task(report_networks(self._executor.networks, request, stream))
                case SwarmMigrationRequest():
                    group.create_task(handle_migration_request(self._executor.migration, self._mesh, message, stream))
                case RetainedImages(names=names):
                    if (collector := self._executor.images.collector) is not None:
                        collector.retained = frozenset(names)
                case NodeMeshPorts():
                    self._mesh.apply(message)
                case NodeIngress():
                    self._ingress.apply(message)
                case LeaseRenewal(number=number):
                    lease.renew(number)
                    self._shutdown.on_renewal(message)
                case NodeConfig():
                    self._apply_config(message)
                case Goodbye():
                    raise self._handle_goodbye(message)
                case Welcome():
                    raise OutOfSequence("the manager sent Welcome twice")
                case unknown:
                    assert_never(unknown)

    async def _report_keys(self) -> None:
        """Wait until the latest list of WireGuard peers is in the kernel, then report this node's key state in an immediate
        heartbeat, because other nodes are waiting for it.
        """
        await self._executor.networks.wait_applied()
        self._describe_now()

    def _describe_now(self) -> None:
        """Collect the node's description again, and send any change in an immediate heartbeat."""
        self._describer.is_stale = True
        self._heartbeat_due.set()

    def _apply_config(self, config: NodeConfig) -> None:
        if self._monitor is not None:
            self._monitor.set_peers(config.probe_peers)
        if self._archive is not None:
            self._archive.set_retention(config.log_retention)
        self._on_config(config)

    def _handle_goodbye(self, goodbye: Goodbye) -> StreamClosed:
        """Handle a manager's Goodbye, and return the error that ends the session. A redirect to the leader resets the
        backoff.
        """
        self._redirected = bool(goodbye.leader)
        self._on_goodbye(goodbye)
        return StreamClosed(goodbye.reason)

    async def _send_heartbeats(
        self, stream: Stream[FromManager, FromAgent], tasks: TaskSet, lease: LeaseKeeper, period: Duration
    ) -> None:
        """Send periodic heartbeats, with any changes to the node's description, certificate and health."""
        described_at = _now()
        seconds = period / SECOND * (1 - HEARTBEAT_SPREAD * zlib.crc32(self._node_id.encode()) / 2**32)
        while True:
            await wait_event(self._heartbeat_due, seconds)
            self._heartbeat_due.clear()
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
            )
            await stream.send(heartbeat)

    def _renewed_certificate(self) -> NodeCertificate | None:
        """Return the node's certificate if it has changed since it was last sent to the manager, else None."""
        present = self._certificate()
        if present == self._sent_certificate:
            return None
        self._sent_certificate = present
        return present


async def _receive(stream: Stream[FromManager, FromAgent], silence_seconds: float) -> FromManager:
    try:
        async with asyncio.timeout(silence_seconds):
            return await stream.receive()
    except TimeoutError:
        raise Unavailable("agent.manager.silent", "timed out waiting for the manager") from None


def _now() -> float:
    """Return the event loop's monotonic time, in seconds."""
    return asyncio.get_running_loop().time()


def _propagate_cancellation() -> None:
    """Raise CancelledError if the current task is being cancelled.

    If a child fails just as its TaskGroup is cancelled, the group raises the failure and drops the cancellation. This happens
    when the manager sends Goodbye while the daemon shuts down.
    """
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        raise asyncio.CancelledError


def _first_message(errors: BaseExceptionGroup[StackdError]) -> str:
    first = errors.exceptions[0]
    return _first_message(first) if isinstance(first, BaseExceptionGroup) else first.message

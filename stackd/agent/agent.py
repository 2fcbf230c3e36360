"""Builds, starts and stops the parts of a node's agent, and answers the daemon's questions about them.

Tasks (`agent.tasks`) and sessions (`agent.session`) are independent. Task runners work with or without a manager, so a lost
connection affects no task.
"""

from __future__ import annotations

import asyncio

from stackd.agent.builds.requests import BuildRequests
from stackd.agent.disk_keeper import DiskKeeper
from stackd.agent.executor.base import Executor
from stackd.agent.host_shutdown import HostShutdown
from stackd.agent.ingress import IngressNode
from stackd.agent.layers.keeper import LayerKeeper
from stackd.agent.layers.records import LayerRecords
from stackd.agent.layers.watcher import LayerWatcher
from stackd.agent.logs.archive import LogArchive
from stackd.agent.logs.search import NodeLogs
from stackd.agent.mirrors.files import MirrorFiles
from stackd.agent.mirrors.node import NodeMirrors
from stackd.agent.mirrors.table import MirrorTable
from stackd.agent.networking import NodeNetworking
from stackd.agent.node_describer import NodeDescriber
from stackd.agent.offline.mode import OfflineMode
from stackd.agent.options import NO_HOST_OPTIONS, NO_MEMBERSHIP, HostOptions, MembershipHooks
from stackd.agent.routing_mesh import RoutingMeshNode
from stackd.agent.session.connection import Connect, LeaderConnection
from stackd.agent.session.handler import NodeSessionHandler
from stackd.agent.session.heartbeats import Heartbeats
from stackd.agent.session.queries import QueryHandlers
from stackd.agent.session.requests import RequestTargets
from stackd.agent.tasks.late_storage import KnownMounts
from stackd.agent.tasks.lease_keeper import LeaseKeeper
from stackd.agent.tasks.runner import TaskRunner
from stackd.agent.tasks.state_store import TaskStateStore
from stackd.agent.tasks.status_reporter import StatusReporter
from stackd.agent.tasks.task_set import TaskSet
from stackd.agent.usage.recorder import HistoryRecorder
from stackd.agent.volume_copy.copier import VolumeCopier
from stackd.agent.volumes.backups import VolumeBackupRunner
from stackd.agent.volumes.paused_tasks import PausedTasks
from stackd.api.agent.messages import (
    Assignments,
)
from stackd.base.errors import Unavailable
from stackd.base.ids import Entropy, NodeId
from stackd.base.time import SteadyClock
from stackd.drbd.host import DIRECTORY_NAME, Host
from stackd.engine.state.values import NodeDescription
from stackd.engine.state.values.disks import ConsumerKind
from stackd.engine.state.values.layers import LayerReport
from stackd.util.retry import wait_event

ANNOUNCE_TIMEOUT_SECONDS = 2.0
"""Maximum time for which a stopping daemon waits for the leader."""

RESTORE_TIMEOUT_SECONDS = 60.0
"""Maximum time that a host shutdown waits for an agent that is still starting."""


class Agent:
    """The agent of one node."""

    def __init__(
        self,
        node_id: NodeId,
        executor: Executor,
        connect: Connect,
        state: TaskStateStore,
        clock: SteadyClock,
        entropy: Entropy,
        *,
        membership: MembershipHooks = NO_MEMBERSHIP,
        host: HostOptions = NO_HOST_OPTIONS,
    ) -> None:
        self._node_id = node_id
        self._executor = executor
        self._state = state
        self._clock = clock
        self._on_config = membership.on_config
        self._host = host
        self._archive = LogArchive(host.log_archive, clock) if host.log_archive else None
        self._mirror_host = Host(host.data_dir / DIRECTORY_NAME) if host.data_dir else None
        heartbeat_due = asyncio.Event()
        mesh = host.mesh or RoutingMeshNode()
        ingress = IngressNode(
            executor.networks, host.access_log, heartbeat_due.set, host.proxy_sockets, host.exclusion, host.kept_requests
        )
        self._networking = NodeNetworking(executor.networks, mesh, ingress, host.monitor)
        self._describer = NodeDescriber(
            node_id,
            executor,
            state,
            mesh,
            ingress,
            data_path_address=membership.data_path_address,
            has_backup_cache=host.cache is not None,
            monitor=host.monitor,
            mirror_host=self._mirror_host,
            boot=clock.boot,
        )
        self._heartbeats = Heartbeats(node_id, clock, self._describer, ingress, membership.certificate, heartbeat_due)
        self._connection = LeaderConnection(node_id, connect, entropy, membership.on_goodbye)
        self._shutdown = HostShutdown(self._heartbeats.send_now, self._connection.is_connected)
        self._tasks: TaskSet | None = None
        self._mirrors: NodeMirrors | None = None
        self._restored = asyncio.Event()
        """Set once the tasks of the previous agent process have been loaded."""
        self._offline: OfflineMode | None = None
        self._disk_keeper: DiskKeeper | None = None
        self._connection_task: asyncio.Task[None] | None = None

    @property
    def message(self) -> str:
        """Return a one-line status if the node isn't connected to a manager, else "".

        The status counts the tasks that can't start until a manager sends them something. For example, secrets are never on
        disk, so they must be sent again after a daemon restart.
        """
        if self._connection.is_connected():
            return ""
        waiting = self._tasks.waiting() if self._tasks is not None else []
        status = f"not connected to a manager: {self._connection.disconnect_reason}"
        return f"{status}; waiting tasks: {len(waiting)} (the first needs {waiting[0]})" if waiting else status

    @property
    def repair_count(self) -> int:
        return self._networking.repair_count

    @property
    def description(self) -> NodeDescription:
        """Return the latest description of this node, with its warnings."""
        return self._describer.description

    def hook_secret(self, source: str) -> str:
        """Return the secret of a webhook that this entry node serves, or ""."""
        return next((webhook.secret for webhook in self._networking.ingress.desired.webhooks if webhook.source == source), "")

    def local_tasks(self) -> list[tuple[TaskRunner, str]]:
        """Return this node's tasks, each with the reason why it waits for a leader, or ""."""
        reasons = self._offline.waiting() if self._offline is not None else {}
        runners = self._tasks.runners() if self._tasks is not None else []
        return [(one, f"it needs {one.waits_for}" if one.waits_for else reasons.get(one.assignment.id, "")) for one in runners]

    async def local_logs(self) -> NodeLogs:
        """Return a reader of this node's logs. Raises Unavailable if the executor doesn't start."""
        return NodeLogs(await self._restored_tasks(), self._archive)

    async def remove_layers(self) -> int:
        """Remove the layers of all ended tasks if a disk is filling, and return the bytes gained."""
        return await self._disk_keeper.remove_layers() if self._disk_keeper is not None else 0

    def ingress_latency_seconds(self, share: float) -> float:
        """Return the given quantile of the time that recent ingress route changes took to go live, in seconds."""
        return self._networking.ingress.latency_seconds(share)

    def send_heartbeat_now(self) -> None:
        """Send a heartbeat now instead of at the next period, for example to report a renewed certificate."""
        self._heartbeats.send_now()

    async def clear(self) -> None:
        """Disconnect from the managers and remove all tasks and networks from this host. Used when the node leaves its
        cluster.
        """
        if self._connection_task is not None:
            self._connection_task.cancel()
            await asyncio.wait([self._connection_task])
        if self._tasks is not None:
            self._tasks.apply(Assignments(sequence=0, complete=True))
        if self._mirrors is not None:
            await self._mirrors.leave_cluster(self.wait_idle())
        await self.wait_idle()
        await self._networking.remove()

    async def running_tasks(self) -> tuple[str, ...]:
        """Return the names of the tasks that are starting or running on this host. Raises Unavailable if the executor doesn't
        start.
        """
        return tuple(runner.assignment.name for runner in (await self._restored_tasks()).started())

    async def stop_for_host(self) -> tuple[str, ...]:
        """Stop all of this node's tasks and release its mirrors, because the host is shutting down. Return the names of the
        tasks that didn't stop in time.
        """
        self._describer.is_host_stopping = True
        tasks = await self._restored_tasks()
        if self._mirrors is not None:
            self._mirrors.expect_shutdown()
        await self._shutdown.stop_tasks(tasks)
        if self._mirrors is not None:
            await self._mirrors.stop_for_host(self._connection.is_connected)
        return tuple(runner.assignment.name for runner in tasks.started())

    async def announce_stop(self) -> None:
        """Tell the leader that the daemon exits on purpose, so that it waits for a restart before it moves the tasks."""
        self._heartbeats.is_daemon_stopping = True
        await self._shutdown.sync_with_leader(ANNOUNCE_TIMEOUT_SECONDS)

    async def _restored_tasks(self) -> TaskSet:
        if not await wait_event(self._restored, RESTORE_TIMEOUT_SECONDS) or self._tasks is None:
            raise Unavailable("daemon.tasks.not_stopped", "cannot stop the tasks: the executor has not started")
        return self._tasks

    async def wait_idle(self) -> None:
        """Wait until no task is left on this host. A task's record in the store may be deleted before its container is.

        Then remove the containers that were kept for their files, because their stacks are gone too.
        """
        if self._tasks is None:
            return
        await self._tasks.wait_idle()
        if self._tasks.layers is not None:
            await self._tasks.layers.keeper.release_all()

    async def run(self) -> None:
        """Resume managing the tasks that already exist on this host, then stay connected to a manager until cancelled. Tasks
        keep running after the agent stops.
        """
        reporter = StatusReporter()
        self._executor.networks.set_status_callback(reporter.put)
        await self._executor.start()
        migration = self._executor.migration
        await self._networking.mesh.open(lambda service: migration is not None and migration.is_redirected(service))
        try:
            await self._networking.ingress.open()
            if self._host.monitor is not None:
                await self._host.monitor.start(self._heartbeats.describe_now)
            async with asyncio.TaskGroup() as group:
                tasks, lease = await self._restore_tasks(reporter, group)
                targets = self._start_request_targets(tasks, group)
                await self._start_upkeep(tasks, group)
                handler = NodeSessionHandler(
                    tasks=tasks,
                    lease=lease,
                    reporter=reporter,
                    heartbeats=self._heartbeats,
                    networking=self._networking,
                    mirrors=self._mirrors,
                    shutdown=self._shutdown,
                    offline=self._offline,
                    targets=targets,
                    archive=self._archive,
                    on_config=self._on_config,
                )
                self._connection_task = group.create_task(self._connection.run(handler), name="contact")
        finally:
            await self._networking.close()
            await self._executor.close()

    async def _restore_tasks(self, reporter: StatusReporter, group: asyncio.TaskGroup) -> tuple[TaskSet, LeaseKeeper]:
        """Resume the saved tasks. The lease is loaded first, so that a fenced task can't start after it has expired."""
        tasks = self._tasks = TaskSet(
            self._node_id,
            self._executor,
            self._state,
            reporter.put,
            self._clock,
            group,
            files=self._host.files,
            archive_log=self._archive.add if self._archive else None,
            layers=self._start_layer_watcher(group),
            copier=None if self._host.data_dir is None else VolumeCopier(self._host.data_dir / "agent" / "copies"),
            mounts=KnownMounts(self._host.data_dir / "agent" / "mounts") if self._host.data_dir else None,
            mirrors=MirrorTable(self._node_id, self._host.data_dir and self._host.data_dir / "agent" / "mirrored-volumes"),
        )
        if self._mirror_host is not None:
            files = MirrorFiles(tasks.volumes, tasks, group)
            self._mirrors = NodeMirrors(self._node_id, self._mirror_host.directory, files, group)
        lease = LeaseKeeper(self._node_id, self._state, self._clock, tasks)
        group.create_task(lease.run(), name="lease")
        await tasks.restore()
        self._restored.set()
        return tasks, lease

    def _start_layer_watcher(self, group: asyncio.TaskGroup) -> LayerWatcher | None:
        storage = self._executor.storage
        if storage is None or self._host.data_dir is None:
            return None
        keeper = LayerKeeper(storage, LayerRecords(self._host.data_dir / "agent" / "layers"), self._clock, self._report_layers)
        group.create_task(keeper.run(), name="kept layers")
        return LayerWatcher(storage, keeper, self._clock, group)

    def _report_layers(self, layers: tuple[LayerReport, ...]) -> None:
        self._describer.layers = layers
        self._heartbeats.describe_now()

    def _start_request_targets(self, tasks: TaskSet, group: asyncio.TaskGroup) -> RequestTargets:
        paused_tasks = PausedTasks(self._state, tasks.runner)
        backups = VolumeBackupRunner(
            tasks.volumes, tasks, paused_tasks, lambda: self._describer.description.hostname, self._host.data_dir
        )
        group.create_task(paused_tasks.run(), name="paused tasks")
        builds = BuildRequests(self._executor, self._host.builds, group) if self._host.builds is not None else None
        recorder = self._start_recorder(tasks, group)
        queries = QueryHandlers(self._executor, tasks, self._networking.mesh, builds, self._networking.ingress, recorder)
        return RequestTargets(self._executor, tasks, queries, NodeLogs(tasks, self._archive), backups, self._host.cache)

    def _start_recorder(self, tasks: TaskSet, group: asyncio.TaskGroup) -> HistoryRecorder | None:
        if self._host.history is None:
            return None
        recorder = HistoryRecorder(
            self._host.history, tasks, self._networking.ingress, lambda: self._executor.data_directories, self._clock
        )
        group.create_task(recorder.run(), name="history")
        return recorder

    async def _start_upkeep(self, tasks: TaskSet, group: asyncio.TaskGroup) -> None:
        """Start the loops that look after the host with or without a leader."""
        await self._describer.probe_health()
        group.create_task(self._describer.monitor_health(self._heartbeats.send_now), name="health")
        if (collector := self._executor.images.collector) is not None:
            group.create_task(collector.run(self._describer.disk_percent), name="image collector")
        if (storage := self._executor.storage) is not None:
            own = {ConsumerKind.LOGS: self._host.log_archive, ConsumerKind.PUSHED_IMAGES: self._host.contents}
            directories = {kind: path for kind, path in own.items() if path is not None}
            self._disk_keeper = DiskKeeper(storage, tasks, self._describer, self._clock, directories)
            group.create_task(self._disk_keeper.run(), name="disk keeper")
            if collector is not None:
                collector.remove_task_layers = self._disk_keeper.remove_layers_now
        if self._archive is not None:
            group.create_task(self._archive.run(), name="log archive")
        if self._host.offline is not None and self._host.monitor is not None:
            mesh, ingress = self._networking.mesh, self._networking.ingress
            self._offline = OfflineMode(self._host.offline, self._clock, tasks, mesh, ingress, self._host.monitor)
            group.create_task(self._offline.run(), name="offline")

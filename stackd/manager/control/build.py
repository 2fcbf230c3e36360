"""Wiring of the handlers that make up the `stackd.v1.Control` service, which the CLI calls.

Reads are served from the in-memory cluster state. Writes are submitted as commands to the single loop that changes the state,
and return once they are durable. Handlers make no orchestration decisions themselves.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from functools import partial

from stackd.api.rpc.router import handlers_of
from stackd.manager.auth.sign_ins import SignInHandlers
from stackd.manager.builds.handlers import BuilderHandlers
from stackd.manager.builds.log_handlers import BuildLogHandlers
from stackd.manager.builds.progress import BuildProgress
from stackd.manager.cluster.new_hosts import NewHostHandlers
from stackd.manager.control.actions import ActionHandlers
from stackd.manager.control.applications import ApplicationHandlers
from stackd.manager.control.dashboard import DashboardHandlers
from stackd.manager.control.docker_api import DockerApiHandlers
from stackd.manager.control.excerpts import mask_on_request
from stackd.manager.control.exec import ExecHandlers
from stackd.manager.control.handlers import DaemonHandlers, ManagerIdentity, SourceControl
from stackd.manager.control.log_handlers import LogHandlers
from stackd.manager.control.networks import NetworkHandlers
from stackd.manager.control.objects import ObjectHandlers
from stackd.manager.control.one_offs import OneOffHandlers
from stackd.manager.control.request_handlers import RequestHandlers
from stackd.manager.control.rereading import RereadHandlers
from stackd.manager.control.runs import RunHandlers
from stackd.manager.control.services import ServiceHandlers
from stackd.manager.control.stacks import StackHandlers
from stackd.manager.control.stats import StatsHandlers
from stackd.manager.control.status import StatusHandlers
from stackd.manager.control.swarm_migration import SwarmMigrationHandlers
from stackd.manager.control.usage_history import UsageHistoryHandlers
from stackd.manager.control.webhooks import WebhookHandlers
from stackd.manager.control.why import WhyHandlers
from stackd.manager.core.interfaces import BlobSealer, OffLoop
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.apply import AcceptUploads, DeployHandlers, refuse_uploads
from stackd.manager.deploy.data_gate import DataGate
from stackd.manager.deploy.data_paths.inspector import PathInspector
from stackd.manager.deploy.data_rollback import DataRollbackHandlers
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.deploy.releases import ReleaseHandlers
from stackd.manager.deploy.revisions import HaveContents, RevisionHandlers
from stackd.manager.deploy.sops_keys import SopsKeyHandlers
from stackd.manager.deploy.tag_checks import TagCheckHandlers
from stackd.manager.dispatcher.session import SessionLookup
from stackd.manager.images.registry_logins import RegistryHandlers
from stackd.manager.ingress.handlers import IngressHandlers
from stackd.manager.notify.handlers import NotificationHandlers
from stackd.manager.previews.handlers import PreviewHandlers
from stackd.manager.rebuild.handlers import RebuildHandlers
from stackd.manager.rehearsal.handlers import RehearsalHandlers
from stackd.manager.sources.deciding.deployer import Replicate, SourceDeployer
from stackd.manager.sources.handlers.builds import BuildHandlers, RecordImage, refuse_image
from stackd.manager.sources.handlers.commit_results import CommitHandlers, LastSnapshot
from stackd.manager.sources.handlers.drift import DriftHandlers
from stackd.manager.sources.handlers.hotfixes import HotfixHandlers
from stackd.manager.sources.handlers.plans import PlanHandlers
from stackd.manager.sources.handlers.sources import SourceHandlers
from stackd.manager.sources.plans.planner import SourcePlanner
from stackd.manager.usage.history import HistoryCollector
from stackd.manager.usage.monitor import UsageMonitor
from stackd.manager.views.contained import ContainedViews
from stackd.manager.volumes.backup_handlers import BackupHandlers
from stackd.manager.volumes.backups import VolumeBackups
from stackd.manager.volumes.handlers import VolumeHandlers
from stackd.manager.volumes.surveys import TargetSurveyor


async def _no_contents(contents: Collection[str]) -> None:
    assert not contents


class Control(DaemonHandlers):
    """The complete `stackd.v1.Control` RPC service, which the CLI calls. `handlers` maps each RPC method to its handler."""

    def __init__(
        self,
        *,
        identity: ManagerIdentity,
        writer: Writer,
        sealer: BlobSealer,
        sources: SourceControl,
        session_of: SessionLookup,
        node_idle: Callable[[], Awaitable[None]],
        stop: Callable[[], Awaitable[None]],
        off_loop: OffLoop = asyncio.to_thread,
        have_contents: HaveContents = _no_contents,
        replicate: Replicate = _no_contents,
        accept_uploads: AcceptUploads = refuse_uploads,
        tags: TagResolver | None = None,
        planner: SourcePlanner | None = None,
        usage: UsageMonitor | None = None,
        last_snapshot: LastSnapshot = lambda _source: None,
        record_image: RecordImage = refuse_image,
        builds: BuildProgress | None = None,
    ) -> None:
        """Create the Control service's handlers. `node_idle` waits until the local agent has removed all tasks, and `stop`
        shuts the daemon down.

        `off_loop` runs a blocking function in a thread; the simulator, which has no threads, calls it directly. `tags` resolves
        image tags to digests.
        """
        super().__init__(identity, writer, sources, node_idle, stop)
        tags = tags or TagResolver(lambda: writer.view)
        paths = PathInspector(lambda: writer.view, session_of)
        planner = planner or SourcePlanner(writer, sealer, tags, None, off_loop, paths)
        builds = builds or BuildProgress()
        view, execute = (lambda: writer.view), writer.execute
        show = partial(ContainedViews.of, writer)
        gate = DataGate(writer, paths)
        objects = ObjectHandlers(show, gate.execute, sealer)
        backups = VolumeBackups(view, execute, sealer, session_of)
        surveyor = TargetSurveyor(writer, backups)
        status = StatusHandlers(identity, writer, sealer, sources, tags, backups, builds, gate)
        execs = ExecHandlers(view, execute, session_of)
        revisions = RevisionHandlers(writer, have_contents, gate)
        plans = PlanHandlers(writer, planner, off_loop, paths.look)
        self.handlers = handlers_of(
            self,
            status,
            objects,
            ServiceHandlers(writer, tags, gate),
            StackHandlers(writer),
            LogHandlers(writer, session_of),
            RequestHandlers(view, session_of),
            StatsHandlers(writer, usage or UsageMonitor(writer, session_of)),
            UsageHistoryHandlers(writer, HistoryCollector(writer, session_of), off_loop),
            DeployHandlers(writer, sealer, off_loop, tags, surveyor, accept_uploads, paths),
            revisions,
            ReleaseHandlers(writer, revisions),
            DataRollbackHandlers(writer, revisions, backups),
            RehearsalHandlers(writer),
            VolumeHandlers(view, execute, lambda: show().volumes()),
            SopsKeyHandlers(view, execute, sealer),
            SourceHandlers(view, status.sources, execute, sealer, planner.approve_as_planned),
            PreviewHandlers(writer, sealer, off_loop),
            WebhookHandlers(writer, sealer, sources, status.sources),
            HotfixHandlers(writer, planner, SourceDeployer(writer, sealer, replicate, tags, off_loop, paths)),
            RereadHandlers(writer, sources),
            plans,
            ActionHandlers(writer, plans, planner, sources, revisions, tags, gate),
            DriftHandlers(writer, sealer, planner, off_loop),
            RebuildHandlers(writer, sealer, planner, off_loop, backups),
            CommitHandlers(writer, planner),
            BuildHandlers(writer, record_image, last_snapshot),
            BuildLogHandlers(view, session_of),
            BuilderHandlers(view, session_of, builds, sources.sources_in_grace),
            RegistryHandlers(view, execute, sealer),
            TagCheckHandlers(view, tags),
            NotificationHandlers(view, execute, sealer, off_loop),
            DockerApiHandlers(writer, identity.node_id, gate.execute, objects, tags, off_loop),
            NetworkHandlers(view, session_of),
            NewHostHandlers(view, session_of),
            execs,
            RunHandlers(writer, session_of, tags),
            OneOffHandlers(writer, execs, tags),
            WhyHandlers(show),
            ApplicationHandlers(view, show),
            DashboardHandlers(writer, identity.node_id, status.current, sealer.open_blob),
            BackupHandlers(view, execute, sealer, backups, surveyor),
            SignInHandlers(writer),
            IngressHandlers(view),
            SwarmMigrationHandlers(view, session_of),
        )
        self.handlers |= mask_on_request(self.handlers, view, sealer.open_blob)

"""Wiring of all the components that run on a manager node.

The caller opens the Raft log first and closes it last, exposes the RPC handlers to nodes and clients, and may add controllers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from stackd.base.ids import Entropy, NodeId
from stackd.base.time import Duration, SteadyClock
from stackd.engine.state.model import Certificate, CertificateAuthority, Cluster, Node, Service
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.store import Store
from stackd.engine.state.view import View
from stackd.images.logins import RegistryLogin
from stackd.manager.auth.authorization import Authorizer
from stackd.manager.auth.autolock import Autolock, KeyFile
from stackd.manager.auth.expiries import ExpiryRecorder
from stackd.manager.auth.issuer import Issuer
from stackd.manager.auth.root_rotation import RootRotationReconciler
from stackd.manager.cluster.backup_scheduler import ClusterBackupScheduler
from stackd.manager.cluster.clock_watch import clock_watch
from stackd.manager.cluster.handlers import ClusterHandlers
from stackd.manager.cluster.join import JoinHandlers
from stackd.manager.cluster.role_manager import MEMBER_POLL_SECONDS, RoleManager
from stackd.manager.cluster.state_backup import StateBackupReader
from stackd.manager.core.controller import Controller
from stackd.manager.core.peers import ManagerPeers
from stackd.manager.core.source_secrets import hook_secret
from stackd.manager.core.writer import Meter, Writer
from stackd.manager.deploy.data_paths.inspector import PathInspector
from stackd.manager.deploy.data_rollback import DataRollbackRunner
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.dispatcher.dispatcher import HEARTBEAT, ProbeHost
from stackd.manager.dispatcher.image_prefetch import ImagePrefetcher
from stackd.manager.dispatcher.session import AgentSession
from stackd.manager.dispatcher.standby_images import StandbyImages
from stackd.manager.images.registry_logins import login_for
from stackd.manager.images.retention import ImageRetention
from stackd.manager.ingress.acme_orders import AcmeOrders
from stackd.manager.ingress.answer_judge import AnswerJudge
from stackd.manager.ingress.canary_judge import CanaryJudge
from stackd.manager.ingress.certificates import RENEWAL_CHECK_SECONDS as CERTIFICATES_SECONDS
from stackd.manager.ingress.certificates import CertificateReconciler
from stackd.manager.ingress.dns_records import ProviderZones
from stackd.manager.ingress.entry_dns.controller import EntryDnsKeeper
from stackd.manager.jobs.scheduler import JobScheduler
from stackd.manager.leader import LeaderRole
from stackd.manager.notify.pull_requests import PullRequestPlans
from stackd.manager.notify.sender import NotificationSender
from stackd.manager.notify.token_expiries import TokenExpiries
from stackd.manager.previews.controller import PullRequestPreviews
from stackd.manager.rehearsal.runner import RehearsalRunner
from stackd.manager.sources.cluster_file.drift import drift_watch
from stackd.manager.sources.plans.planner import SourcePlanner, SourcePreviews
from stackd.manager.sources.promotion.failure_watch import PromotionWatch
from stackd.manager.usage.monitor import UsageMonitor
from stackd.manager.volumes.auto_restore import AutoRestorer
from stackd.manager.volumes.backup_scheduler import VolumeBackupScheduler
from stackd.manager.volumes.backups import VolumeBackups
from stackd.manager.volumes.checkpoints import CheckpointTaker
from stackd.manager.volumes.kept_layers import KeptLayers
from stackd.manager.volumes.missing_restores import MissingVolumeRestorer
from stackd.manager.volumes.surveys import TargetSurveyor
from stackd.raft import consensus
from stackd.security.keys import Purpose, RootKey


@dataclass(frozen=True, slots=True, kw_only=True)
class ManagerDeps:
    """Everything that a manager needs to start: its node and cluster IDs, the state loaded from disk, its Raft member, the key
    that encrypts the cluster's secrets, and the file that stores that key.
    """

    node_id: NodeId
    cluster_id: str
    store: Store
    consensus: consensus.Cluster
    cluster_key: RootKey
    key_file: KeyFile
    trusted_roots: Callable[[], bytes] = bytes
    """Returns the root certificates on this node's disk, if it has any."""


class Manager:
    """Creates and connects all components of a manager; `run` starts them. `controllers` are background control loops to run on
    the leader in addition to the built-in ones. `tags` and `previews` are needed to compute the plan of a git commit without
    deploying it. `polls_usage` is off in simulations, whose tasks have no processes to measure. `dashboard` returns the
    URL that commit statuses link to, or "".
    """

    def __init__(
        self,
        deps: ManagerDeps,
        clock: SteadyClock,
        entropy: Entropy,
        *,
        controllers: Sequence[Controller] = (),
        heartbeat: Duration = HEARTBEAT,
        meter: Meter | None = None,
        tags: TagResolver | None = None,
        previews: SourcePreviews | None = None,
        polls_usage: bool = False,
        probe: ProbeHost | None = None,
        dashboard: Callable[[], str] = str,
    ) -> None:
        self.consensus = members = deps.consensus
        key = self._key = deps.cluster_key
        sealer = key.sealer(Purpose.AUTHORITY)
        self.managers = ManagerPeers(deps.node_id, members)
        self.writer = writer = Writer(
            deps.store,
            members,
            clock,
            entropy,
            meter=meter,
            cluster_id=deps.cluster_id,
            recoveries=lambda: members.epoch,
            follows=lambda: self.managers.is_follower,
        )
        self.paths = PathInspector(self._view, self._session)
        self.planner = SourcePlanner(writer, key, tags or TagResolver(self._view), previews, asyncio.to_thread, self.paths)
        self.issuer = Issuer(lambda: writer.view.authority, sealer, clock)
        expiries = ExpiryRecorder(writer, clock, deps.trusted_roots)
        self.access = Authorizer(self._view, clock.now)
        self.joiners = JoinHandlers(self._view, writer.submit, self.issuer, self.managers, clock)
        self.autolock = Autolock(self._view, sealer, deps.key_file, lambda: members.log_end)
        states = StateBackupReader(writer, members, key.sealer(Purpose.BACKUP), deps.key_file.copy)
        self.cluster = ClusterHandlers(
            writer=writer,
            consensus=members,
            managers=self.managers,
            issuer=self.issuer,
            unlock_keys=self.autolock,
            cluster_key=lambda: key.material,
            backups=states,
            look=self.paths.look,
        )
        backups = VolumeBackups(self._view, writer.execute, key, self._session)
        acme_orders = AcmeOrders(self._view, writer.submit, key, clock, self._settled, lambda: writer.applied.index)
        roles = RoleManager(self._view, writer.submit, members, self.managers)
        rotation = RootRotationReconciler(self._view, writer.submit, self.issuer)
        certificates = CertificateReconciler(self._view, writer.submit, key, clock, acme_orders)
        sender = NotificationSender(writer, key, clock, planner=self.planner if previews else None, dashboard=dashboard)
        self.usage = UsageMonitor(writer, self._session)
        controllers = (
            Controller("roles", roles.reconcile, (Node, NodeStatus), MEMBER_POLL_SECONDS),
            Controller("root-rotation", rotation.reconcile, (CertificateAuthority, Node, NodeStatus)),
            Controller("certificates", certificates.reconcile, (Certificate, Cluster, Node, Service), CERTIFICATES_SECONDS),
            expiries.controller,
            clock_watch(writer, clock),
            drift_watch(writer, key),
            sender.controller,
            *((PullRequestPlans(writer, key, clock, self.planner, sender.report_plan_error).controller,) if previews else ()),
            *((PullRequestPreviews(writer, key, clock).controller,) if previews else ()),
            *((TokenExpiries(writer, key, clock).controller,) if previews else ()),
            PromotionWatch(writer, clock).controller,
            CanaryJudge(writer).controller,
            AnswerJudge(writer).controller,
            acme_orders.controller,
            acme_orders.renewal_controller,
            EntryDnsKeeper(writer, ProviderZones(self._view, key.open_blob)).controller,
            VolumeBackupScheduler(writer, backups, clock).controller,
            TargetSurveyor(writer, backups).controller,
            CheckpointTaker(writer, backups).controller,
            DataRollbackRunner(writer, backups).controller,
            RehearsalRunner(writer, backups, self.planner).controller,
            JobScheduler(writer).controller,
            MissingVolumeRestorer(writer, backups).controller,
            AutoRestorer(writer, backups).controller,
            ClusterBackupScheduler(writer, states, backups, clock).controller,
            ImagePrefetcher(writer, self._session).controller,
            StandbyImages(writer, self._session).controller,
            KeptLayers(writer, self._session).controller,
            ImageRetention(writer, self._retain_images).controller,
            *((self.usage.controller,) if polls_usage else ()),
            *controllers,
        )
        self.role = LeaderRole(
            writer,
            members,
            key.open_blob,
            key.derive(Purpose.MIRROR),
            lambda: self.managers.leader_address,
            heartbeat,
            controllers,
            clock.now,
            meter.controller_failed if meter is not None else lambda _name: None,
            probe,
        )
        writer.listen(self.access.notice)
        writer.listen(self.autolock.notice)

    def hook_secret(self, source: str) -> str:
        """Return a git source's webhook secret, or "" if it has none. Raises StackdError if the secret cannot be decrypted."""
        row = self.writer.view.sources.get(source)
        return hook_secret(row, self._key.open_blob) if row is not None else ""

    def login_for(self, image: str) -> RegistryLogin | None:
        """Return the cluster's login for an image's registry, or None. Raises StackdError if the login cannot be decrypted."""
        return login_for(self.writer.view, image, self._key.open_blob)

    def _settled(self) -> float:
        return dispatcher.drainer.settled() if (dispatcher := self.role.dispatcher) is not None else -1

    def _retain_images(self, names: tuple[str, ...]) -> None:
        if (dispatcher := self.role.dispatcher) is not None:
            dispatcher.retain_images(names)

    def _session(self, node_id: NodeId) -> AgentSession:
        return self.role.session(node_id)

    def _view(self) -> View:
        return self.writer.view

    async def run(self) -> None:
        """Apply committed Raft log entries to the cluster state, and act as the leader whenever elected, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.writer.run(), name="writer")
            group.create_task(self.role.run(), name="leader's role")

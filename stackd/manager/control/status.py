"""Handlers for the cluster's status, events, nodes and settings."""

from __future__ import annotations

from collections.abc import AsyncIterator

import msgspec

from stackd.api.control import service
from stackd.api.control.applications import APPLICATIONS, ApplicationStatus
from stackd.api.control.cluster_settings import UPDATE_CLUSTER, ClusterRequest
from stackd.api.control.commits import SYNC_STACKS, SyncStacksRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import ClusterView, EventView, SourceView, StatusView
from stackd.base.time import SECOND, Duration
from stackd.engine.admit.inputs import (
    UpdateCluster,
)
from stackd.engine.state.store import View
from stackd.engine.state.values import UserRole
from stackd.manager import views
from stackd.manager.builds.progress import BuildProgress
from stackd.manager.cluster.backup_scheduler import CLUSTER_KEEP
from stackd.manager.control.audit import requested_events, sync_actions
from stackd.manager.control.handlers import ManagerIdentity, SourceControl
from stackd.manager.control.held_losses import check_may_prune
from stackd.manager.control.stack_sync import check_not_refused, sync_stacks
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.core.lookup import node_name
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.data_gate import DataGate
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.deploy.retries import retry_source
from stackd.manager.ingress.dns_records import check_can_keep_addresses, check_dns_provider
from stackd.manager.ingress.handlers import ingress_changes, updated_acme_settings
from stackd.manager.sources.handlers.commit_results import find_source, focus_of
from stackd.manager.views.applications.listing import application_views
from stackd.manager.views.contained import placeholder
from stackd.manager.views.images.newer_images import newer_base_views, newer_image_views
from stackd.manager.views.overview import overview_of
from stackd.manager.views.status import source_views
from stackd.manager.volumes.backups import VolumeBackups
from stackd.spec.cluster_file.keys import SETTINGS
from stackd.spec.stack import BackupSettings
from stackd.spec.syntax.cron import parse_schedule

CLUSTER_SCHEDULE = SETTINGS["backup"]["schedule"].default
"""Default schedule and retention of cluster state backups."""


class StatusHandlers:
    """RPC handlers for the cluster as a whole."""

    def __init__(
        self,
        identity: ManagerIdentity,
        writer: Writer,
        sealer: BlobSealer,
        sources: SourceControl,
        tags: TagResolver,
        backups: VolumeBackups,
        builds: BuildProgress,
        gate: DataGate,
    ) -> None:
        self._builds = builds
        self._identity = identity
        self._writer = writer
        self._gate = gate
        self._sealer = sealer
        self._sources = sources
        self._tags = tags
        self._backups = backups

    @property
    def _view(self) -> View:
        return self._writer.view

    @property
    def _show(self) -> views.ContainedViews:
        return views.ContainedViews.of(self._writer)

    @handles(service.STATUS)
    async def status(self, request: Empty, caller: Caller) -> StatusView:
        return self.current()

    @handles(APPLICATIONS)
    async def applications(self, request: Empty, caller: Caller) -> ApplicationStatus:
        status = self.current()
        applications = self._show.whole("the applications", lambda: application_views(self._view, status), lambda _: None)
        return ApplicationStatus(status=status, applications=applications)

    def current(self, troubles: views.Troubles | None = None) -> StatusView:
        """Return the cluster summary that `stackd status` shows. If a bug makes building it raise, return a minimal one that
        lists only the manager's internal errors.
        """

        def only_faults(_error: str) -> StatusView:
            problems = tuple(self._show.fault_problems())
            return placeholder(StatusView, version=self._identity.version, sync="unknown", health="degraded", problems=problems)

        return self._show.whole("the status", lambda: self._status(troubles), only_faults)

    def sources(self) -> tuple[SourceView, ...]:
        """Return the sources of the status, without the cost of the rest."""
        show = self._show
        stacks = show.whole("the stacks", lambda: overview_of(show).stacks, lambda _: show.stacks())
        sources = source_views(show, stacks, self._sources.last_polls())
        return tuple(map(self._builds.add_to_source, sources))

    def _status(self, troubles: views.Troubles | None) -> StatusView:
        leader = node_name(self._view, self._identity.node_id)
        polls = self._sources.last_polls()
        version = self._identity.version
        status = views.status_view(
            self._view,
            leader=leader,
            version=version,
            looks=polls,
            troubles=troubles,
            faults=self._writer.faults,
            activity=self._writer.ingress_activity,
            now=self._writer.now,
        )
        moved_tags = self._tags.newer()
        newer = (
            *newer_image_views(self._view, moved_tags),
            *newer_base_views(self._view, self._tags.bases.outdated(self._view)),
        )
        return msgspec.structs.replace(
            self._builds.add_to(status), newer_images=newer, kept_builds=tuple(self._tags.kept_builds(moved_tags))
        )

    @handles(service.SYNC)
    async def sync(self, request: service.SyncRequest, caller: Caller) -> StatusView:
        if request.approve_prune:
            await check_may_prune(self._view, self._sources, request.source, caller)
        if actions := sync_actions(self._view, request, caller.principal):
            await self._writer.execute(*actions)
        source = self._view.sources.get(request.source)
        if source is not None and (focus := focus_of(self._view, source, (), caller.limit)).hides_others:
            await sync_stacks(self._writer, self._gate, self._sources, source, focus, repairs=not request.only_news)
            if not request.only_news:
                await retry_source(self._writer, source.name, caller)
            check_not_refused(self._writer, source, focus)
            return self._after_sync(request)
        try:
            await self._sources.sync_now(
                request.source,
                approve_prune=request.approve_prune,
                adopt=request.adopt,
                takes_volumes=request.adopt and caller.role is UserRole.ADMIN,
                insist=not request.only_news,
                abandoned=request.abandon_volumes,
            )
        finally:  # an error may concern only another stack or source
            if not request.only_news:
                await retry_source(self._writer, request.source, caller)
        return self._after_sync(request)

    def _after_sync(self, request: service.SyncRequest) -> StatusView:
        if request.only_sources:
            return placeholder(StatusView, version=self._identity.version, sources=self.sources())
        return self.current()

    @handles(SYNC_STACKS)
    async def sync_stacks(self, request: SyncStacksRequest, caller: Caller) -> Empty:
        source = find_source(self._view, request.source)
        if actions := sync_actions(self._view, service.SyncRequest(source=source.name), caller.principal):
            await self._writer.execute(*actions)
        focus = focus_of(self._view, source, request.stacks, caller.limit)
        await sync_stacks(self._writer, self._gate, self._sources, source, focus, repairs=True)
        await retry_source(self._writer, source.name, caller, only=focus.stacks)
        return Empty()

    @handles(service.EVENTS)
    async def events(self, request: service.EventsRequest, caller: Caller) -> AsyncIterator[EventView]:
        """Stream the stored cluster events after sequence number `request.after`, or else the last `request.limit` events. With
        `request.follow`, keep streaming new events.
        """
        index, after = self._writer.applied.index, self._view.event_seq
        wanted = requested_events(self._view, request, request.after, caller.limit)
        for event in wanted if request.after else wanted[-max(request.limit, 1) :]:
            yield self._show.event(event, views.event_view)
        while request.follow:
            index = await self._writer.applied.wait_past(index)
            found, after = requested_events(self._view, request, after, caller.limit), self._view.event_seq
            for event in found:
                yield self._show.event(event, views.event_view)

    @handles(service.NODES)
    async def nodes(self, request: Empty, caller: Caller) -> service.Nodes:
        nodes = sorted(self._view.nodes.values(), key=lambda node: node_name(self._view, node.id))
        return service.Nodes(items=tuple(self._show.node(node, self._identity.node_id) for node in nodes))

    @handles(UPDATE_CLUSTER)
    async def update_cluster(self, request: ClusterRequest, caller: Caller) -> ClusterView:
        backup, retention = self._cluster_backup(request), request.pushed_image_retention_seconds
        command = UpdateCluster(
            principal=caller.principal,
            name=request.name,
            dashboard=request.dashboard,
            history_limit=request.history,
            rebalance_tasks=request.rebalance,
            address_pools=request.address_pools,
            subnet_bits=request.subnet_bits,
            path_mtu=request.path_mtu,
            encrypts_traffic=request.encrypt_traffic,
            allow=request.allow,
            disallow=request.disallow,
            acme=updated_acme_settings(
                request, cluster.acme if (cluster := self._view.cluster) is not None else None, self._sealer
            ),
            backup=backup,
            no_backup=request.backup_to == "",
            docker_settings=request.docker_settings,
            audit_days=request.audit_days,
            ingress=ingress_changes(request.ingress),
            notify=request.notify,
            pushed_image_retention_ns=None if retention is None else Duration(retention * SECOND),
            log_retention_ns=None if (seconds := request.log_retention_seconds) is None else Duration(seconds * SECOND),
            log_max_bytes=request.log_max_bytes,
            lost_after_ns=None if request.lost_after_seconds is None else Duration(request.lost_after_seconds * SECOND),
        )
        if request.acme_dns and command.acme is not None and command.acme.email:
            await check_dns_provider(self._view, self._sealer.open_blob, command.acme)
        if request.ingress is not None and request.ingress.entry_dns_add:
            check_can_keep_addresses(command.acme or (cluster.acme if cluster is not None else None))
        await self._writer.execute(command)
        return views.cluster_view(self._view)

    def _cluster_backup(self, request: ClusterRequest) -> BackupSettings | None:
        """Return the new settings for cluster state backups, or None if the request sets none."""
        if request.backup_to == "" or (request.backup_to is None and request.backup_schedule is None):
            return None
        known = self._view.cluster.backup if self._view.cluster is not None else None
        schedule = request.backup_schedule or (known.schedule if known is not None else CLUSTER_SCHEDULE)
        parse_schedule(schedule)
        target = self._backups.target(request.backup_to or (known.to if known is not None else ""))
        return BackupSettings(schedule=schedule, to=target.name, keep=CLUSTER_KEEP)

"""What clients may ask for: the handler of `stackd.v1.Control`.

Reads are answered from the live view; writes become inputs of the writer loop and return once they are durable. Nothing
is decided here.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from typing import Protocol

import msgspec

from stackd.api.control import service as control
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import answers, handlers_of
from stackd.api.views import CallerView, ClusterView, EventView, LogLineView, NewerImageView, ServiceView, StatusView
from stackd.base.errors import NotFound, StackdError
from stackd.base.ids import NodeId
from stackd.base.time import Instant
from stackd.engine.admit.inputs import (
    ForceUpdate,
    Input,
    PauseService,
    RemoveService,
    RemoveStack,
    RollbackService,
    ScaleService,
    SetSpec,
    StageContent,
    UpdateCluster,
)
from stackd.engine.slots.slots import has_completed, is_live
from stackd.engine.state.model import Event, Service, SpecRow, Task
from stackd.engine.state.store import View
from stackd.engine.state.values import PrincipalKind
from stackd.manager import views as present
from stackd.manager.control.dashboard import PictureDesk
from stackd.manager.control.docker_api import DockerDesk
from stackd.manager.control.exec import ExecDesk
from stackd.manager.control.follow_logs import follow_logs
from stackd.manager.control.logs import merge_logs
from stackd.manager.control.networks import NetworkDesk
from stackd.manager.control.objects import Objects
from stackd.manager.control.service_update import changed_settings, changed_spec
from stackd.manager.control.swarm_migration import SwarmDesk
from stackd.manager.control.why import WhyDesk
from stackd.manager.core.interfaces import FileKeeper
from stackd.manager.core.lookup import no_service, node_name, node_of
from stackd.manager.core.reply import accepted
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.apply import DeployDesk, OffLoop
from stackd.manager.deploy.image_tags import Tags, with_digest
from stackd.manager.deploy.revisions import HaveContents, RevisionDesk
from stackd.manager.deploy.sops_keys import FileKeyDesk
from stackd.manager.dispatcher.session import SessionLookup
from stackd.manager.images.registry_logins import RegistryDesk
from stackd.manager.ingress.handlers import NamesDesk, acme_of
from stackd.manager.notify.handlers import NewsDesk
from stackd.manager.sources.handlers import SourceDesk
from stackd.manager.volumes.backup_handlers import BackupDesk
from stackd.manager.volumes.backups import VolumeBackups
from stackd.manager.volumes.handlers import VolumeDesk
from stackd.spec.cron import schedule_of
from stackd.spec.digest import spec_digest
from stackd.spec.stack import BackupSettings, Keep

WATCH_REST = 9
"""A watcher rests this many times as long as it took to look: watching a large cluster while much moves takes at most a
tenth of the loop, and a small one is seen without delay."""

CLUSTER_SCHEDULE, CLUSTER_KEEP = "0 4 * * *", Keep(daily=7, weekly=4)
"""How the cluster's state is backed up if only the target is named."""

LOOK_SECONDS = 0.2
"""Whoever follows the logs of a service looks for new tasks no more often than this."""


class SourceControl(Protocol):
    """The sources this manager runs, as control needs them."""

    async def sync_now(self, source: str, *, approve_prune: bool, adopt: bool, insist: bool) -> None:
        """Look at the source ("" is all) and propose what it says, with `insist` also if that is nothing new. Raises NotFound,
        or the source's own error."""
        ...

    def last_looks(self) -> Mapping[str, Instant]:
        """When this manager last looked at each source."""
        ...

    async def stop_sources(self) -> None:
        """Follow no source any more (before everything is taken down)."""
        ...


async def _no_contents(contents: Collection[str]) -> None:
    assert not contents


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """Who this manager is."""

    node_id: NodeId
    version: str
    data_dir: str
    pid: int


class Control:
    """`handlers` are those of the whole service, with what other modules see to."""

    def __init__(
        self,
        *,
        identity: Identity,
        writer: Writer,
        keeper: FileKeeper,
        sources: SourceControl,
        session_of: SessionLookup,
        node_idle: Callable[[], Awaitable[None]],
        stop: Callable[[], Awaitable[None]],
        off_loop: OffLoop = asyncio.to_thread,
        have_contents: HaveContents = _no_contents,
        tags: Tags | None = None,
    ) -> None:
        """`node_idle` returns once this node's agent has removed everything, `stop` ends the daemon. `off_loop` calls a
        function where it doesn't hold up the loop; a simulation, which has no threads, calls it at once. `tags` knows
        images."""
        self._identity = identity
        self._writer = writer
        self._sources = sources
        self._session_of = session_of
        self._node_idle = node_idle
        self._stop = stop
        self._tags = tags or Tags(lambda: writer.view)
        self._keeper = keeper
        objects = Objects(lambda: writer.view, self._carry_out, keeper)
        volumes = VolumeDesk(lambda: writer.view, self._carry_out)
        file_keys = FileKeyDesk(lambda: writer.view, self._carry_out, keeper)
        source_desk = SourceDesk(lambda: writer.view, lambda: self._status().sources, self._carry_out, keeper)
        registries = RegistryDesk(lambda: writer.view, self._carry_out, keeper)
        networks = NetworkDesk(lambda: writer.view, session_of)
        deploys, revisions = DeployDesk(writer, keeper, off_loop, self._tags), RevisionDesk(writer, have_contents)
        news = NewsDesk(lambda: writer.view, self._carry_out, keeper, off_loop)
        docker = DockerDesk(writer, identity.node_id, self._carry_out, objects, self._tags)
        commands = ExecDesk(lambda: writer.view, self._carry_out, session_of)
        why, pictures = WhyDesk(lambda: writer.view), PictureDesk(writer, identity.node_id, self._status)
        self._backups = VolumeBackups(lambda: writer.view, self._carry_out, keeper, session_of)
        backup_desk = BackupDesk(lambda: writer.view, self._carry_out, keeper, self._backups)
        desks = (deploys, revisions, objects, volumes, file_keys, source_desk, registries, news, docker, networks, commands)
        swarms = SwarmDesk(lambda: writer.view, session_of)
        self.handlers = handlers_of(self, *desks, why, pictures, backup_desk, NamesDesk(lambda: writer.view), swarms)

    @property
    def _view(self) -> View:
        return self._writer.view

    @answers(control.VERSION)
    async def version(self, request: Empty, caller: Caller) -> control.VersionResponse:
        identity = self._identity
        return control.VersionResponse(
            version=identity.version, data_dir=identity.data_dir, pid=identity.pid, node_id=identity.node_id
        )

    @answers(control.WHO)
    async def who(self, request: Empty, caller: Caller) -> CallerView:
        return CallerView(name=caller.principal.name, role=caller.role.value)

    @answers(control.STATUS)
    async def status(self, request: Empty, caller: Caller) -> StatusView:
        return self._status()

    def _status(self, troubles: present.Troubles | None = None) -> StatusView:
        leader = node_name(self._view, self._identity.node_id)
        looks = self._sources.last_looks()
        version = self._identity.version
        status = present.status_view(self._view, leader=leader, version=version, looks=looks, troubles=troubles)
        newer = tuple(NewerImageView(image=image, services=names) for image, names in self._tags.newer().items())
        return msgspec.structs.replace(status, newer_images=newer)

    @answers(control.SYNC)
    async def sync(self, request: control.SyncRequest, caller: Caller) -> StatusView:
        await self._sources.sync_now(
            request.source, approve_prune=request.approve_prune, adopt=request.adopt, insist=not request.only_news
        )
        return self._status()

    # Reading.

    @answers(control.EVENTS)
    async def events(self, request: control.EventsRequest, caller: Caller) -> AsyncIterator[EventView]:
        """With `after` all that the ring has beyond it, else the last `limit`; then, if asked to follow, those to come."""
        index, after = self._writer.applied.index, self._view.event_seq
        wanted = [event for event in self._view.events_after(request.after) if _is_asked_for(event, request)]
        for event in wanted if request.after else wanted[-max(request.limit, 1) :]:
            yield present.event_view(self._view, event)
        while request.follow:
            index = await self._writer.applied.wait_past(index)
            found, after = self._view.events_after(after), self._view.event_seq
            for event in found:
                if _is_asked_for(event, request):
                    yield present.event_view(self._view, event)

    @answers(control.HISTORY)
    async def history(self, request: control.HistoryRequest, caller: Caller) -> control.Revisions:
        return control.Revisions(items=present.history(self._view, request.source, request.limit, passed=request.passed))

    @answers(control.STACKS)
    async def stacks(self, request: Empty, caller: Caller) -> control.Stacks:
        return control.Stacks(items=tuple(present.stack_view(self._view, stack) for stack in present.shown_stacks(self._view)))

    @answers(control.SERVICES)
    async def services(self, request: control.ListRequest, caller: Caller) -> control.Services:
        return self._services(request)

    @answers(control.WATCH)
    async def watch(self, request: control.ListRequest, caller: Caller) -> AsyncIterator[control.Services]:
        """The services now, and again whenever one of them looks different: pushed, coalesced while the client is slow."""
        time = asyncio.get_running_loop().time
        last: control.Services | None = None
        while True:
            began = time()
            services = self._services(request)
            took = time() - began
            if last is None or services.items != last.items:
                yield services
                last = services
            await asyncio.sleep(WATCH_REST * took)
            await self._writer.applied.wait_past(services.index)

    def _services(self, request: control.ListRequest) -> control.Services:
        view = self._view
        items = tuple(present.service_view(view, service) for service in self._select(request))
        return control.Services(items=items, index=self._writer.applied.index)

    def _select(self, request: control.ListRequest) -> list[Service]:
        if request.service:
            return [self._service(request.service)]
        if request.names:
            return [service for name in request.names if (service := self._known(name)) is not None]
        if request.stack and request.stack not in self._view.stacks:
            raise NotFound("stack.unknown", f'no stack named "{request.stack}"', hint="`stackd stack ls` lists them")
        services: Iterable[Service] = (
            self._view.services_of_stack(request.stack) if request.stack else self._view.services.values()
        )
        return sorted(services, key=lambda service: service.name)

    def _service(self, name: str) -> Service:
        if (service := self._known(name)) is None:
            raise no_service(self._view, name, "service")
        return service

    def _known(self, name: str) -> Service | None:
        """The service with this name or id."""
        return self._view.service_named(name) or self._view.services.get(name)

    @answers(control.TASKS)
    async def tasks(self, request: control.ListRequest, caller: Caller) -> control.Tasks:
        """Tasks by service and slot, the newest of a slot first."""
        view = self._view
        found: list[Task] = [task for service in self._select(request) for task in view.tasks_of_service(service.id)]
        if request.node:
            node = node_of(view, request.node)
            found = [task for task in found if task.node_id == node.id]
        if not request.history:
            found = [task for task in found if is_live(task) and not has_completed(self._view, task)]
        found.sort(key=lambda task: (task.created_at, task.version), reverse=True)
        found.sort(key=lambda task: (self._name(task), task.slot, task.node_id if not task.slot else ""))
        return control.Tasks(items=tuple(present.task_view(view, task) for task in found))

    def _name(self, task: Task) -> str:
        service = self._view.services.get(task.service_id)
        return service.name if service else ""

    @answers(control.INSPECT)
    async def inspect(self, request: control.NameRequest, caller: Caller) -> control.ServiceDetail:
        service, sees_values = self._service(request.name), caller.sees_values
        previous = service.previous
        return control.ServiceDetail(
            service=present.service_view(self._view, service),
            spec=present.spec_json(self._view, service.spec, values=sees_values),
            previous_spec=present.spec_json(self._view, previous.spec, values=sees_values) if previous else None,
        )

    @answers(control.NODES)
    async def nodes(self, request: Empty, caller: Caller) -> control.Nodes:
        nodes = sorted(self._view.nodes.values(), key=lambda node: node_name(self._view, node.id))
        return control.Nodes(items=tuple(present.node_view(self._view, node, leader=self._identity.node_id) for node in nodes))

    @answers(control.UPDATE_CLUSTER)
    async def update_cluster(self, request: control.ClusterRequest, caller: Caller) -> ClusterView:
        backup = self._cluster_backup(request)
        command = UpdateCluster(
            principal=caller.principal,
            history_limit=request.history,
            rebalance_tasks=request.rebalance,
            address_pools=request.address_pools,
            subnet_bits=request.subnet_bits,
            allow=request.allow,
            disallow=request.disallow,
            acme=acme_of(request, cluster.acme if (cluster := self._view.cluster) is not None else None, self._keeper),
            backup=backup,
            no_backup=request.backup_to == "",
            docker_settings=request.docker_settings,
        )
        await self._carry_out(command)
        return present.cluster_view(self._view)

    def _cluster_backup(self, request: control.ClusterRequest) -> BackupSettings | None:
        """When the state is to be backed up from now on; None if nothing is said of it."""
        if request.backup_to == "" or (request.backup_to is None and request.backup_schedule is None):
            return None
        known = self._view.cluster.backup if self._view.cluster is not None else None
        schedule = request.backup_schedule or (known.schedule if known is not None else CLUSTER_SCHEDULE)
        schedule_of(schedule)
        target = self._backups.target(request.backup_to or (known.to if known is not None else ""))
        return BackupSettings(schedule=schedule, to=target.name, keep=CLUSTER_KEEP)

    # Logs.

    @answers(control.LOGS)
    async def logs(self, request: control.LogsRequest, caller: Caller) -> AsyncIterator[LogLineView | tuple[LogLineView, ...]]:
        tasks = self._tasks_for_logs(request.name)
        if request.follow:
            blocks = follow_logs(self._view, self._session_of, lambda: self._tasks_for_logs(request.name), self._moved, request)
        else:
            blocks = merge_logs(self._view, self._session_of, [task for task in tasks if task.node_id], request)
        async with aclosing(blocks):
            async for block in blocks:
                if request.blocks:
                    yield tuple(block)
                    continue
                for line in block:
                    yield line

    async def _moved(self) -> None:
        """Returns when the state has changed, but not at every change of a busy cluster."""
        index = self._writer.applied.index
        await asyncio.sleep(LOOK_SECONDS)
        await self._writer.applied.wait_past(index)

    def _tasks_for_logs(self, name: str) -> tuple[Task, ...]:
        """The tasks of a service, without those whose node has left the cluster and taken their logs along; or the one task
        whose id is (or begins with) `name`."""
        view = self._view
        if (service := self._known(name)) is not None:
            return tuple(task for task in view.tasks_of_service(service.id) if not task.node_id or task.node_id in view.nodes)
        matches = [task for task in self._view.tasks.values() if task.id.startswith(name)] if len(name) >= 4 else []
        if len(matches) != 1:
            raise no_service(view, name)
        return (matches[0],)

    # Changing one service by hand.

    @answers(control.SCALE)
    async def scale(self, request: control.ScaleRequest, caller: Caller) -> ServiceView:
        name = self._service(request.name).name
        command = ScaleService(name=name, replicas=request.replicas, principal=caller.principal, override=request.override)
        return await self._change(name, command)

    @answers(control.UPDATE)
    async def update(self, request: control.UpdateRequest, caller: Caller) -> ServiceView:
        """Raises Refused("service.stale") if somebody else changes the service at the same moment."""
        service = self._service(request.name)
        row = self._view.specs.get(service.spec)
        if row is None:
            raise StackdError("service.spec.missing", f"the spec of {service.name} is not in the state")
        spec = changed_spec(row.spec, request)
        if request.image is not None and not request.as_written and (digest := await self._tags.of(spec)):
            spec = with_digest(spec, digest)
        settings = changed_settings(service.settings, request)
        if spec == row.spec and settings == service.settings:
            return present.service_view(self._view, service)
        unforced = msgspec.structs.replace(spec, force=row.spec.force)
        if unforced == row.spec and settings == service.settings:  # nothing but --force, which nobody's file contradicts
            return await self._change(service.name, ForceUpdate(name=service.name, principal=caller.principal))
        digest = spec_digest(spec)
        stage = StageContent(specs=(SpecRow(digest=digest, spec=spec),))
        command = SetSpec(
            name=service.name,
            spec=digest,
            settings=settings,
            principal=caller.principal,
            role=caller.role,
            version=service.version,
            override=request.override,
        )
        return await self._change(service.name, stage, command)

    @answers(control.ROLLBACK)
    async def rollback(self, request: control.NameRequest, caller: Caller) -> ServiceView:
        name = self._service(request.name).name
        return await self._change(name, RollbackService(name=name, principal=caller.principal, override=request.override))

    @answers(control.PAUSE)
    async def pause(self, request: control.PauseRequest, caller: Caller) -> ServiceView:
        name = self._service(request.name).name
        return await self._change(name, PauseService(name=name, principal=caller.principal, resume=request.resume))

    async def _change(self, name: str, *inputs: Input) -> ServiceView:
        """Carry out a command (what is staged for it goes before it) and show what became of the service."""
        await self._carry_out(*inputs)
        return present.service_view(self._view, self._service(name))

    async def _carry_out(self, *inputs: Input) -> None:
        for reply in await self._writer.submit_all(inputs):
            accepted(reply)

    @answers(control.REMOVE_SERVICE)
    async def remove_service(self, request: control.NameRequest, caller: Caller) -> Empty:
        name = self._service(request.name).name
        accepted(await self._writer.submit(RemoveService(name=name, principal=caller.principal, override=request.override)))
        return Empty()

    @answers(control.REMOVE_STACK)
    async def remove_stack(self, request: control.NameRequest, caller: Caller) -> Empty:
        command = RemoveStack(name=request.name, principal=caller.principal, override=request.override)
        accepted(await self._writer.submit(command))
        return Empty()

    # Taking everything down.

    @answers(control.DOWN)
    async def down(self, request: control.DownRequest, caller: Caller) -> AsyncIterator[control.DownProgress]:
        """Stop following sources, remove all stacks, wait until no task is left, then end the daemon."""
        await self._sources.stop_sources()
        if request.remove:
            async for progress in self._remove_everything(caller):
                yield progress
            await self._node_idle()
        yield control.DownProgress(remaining=len(self._view.tasks), done=True)
        await self._stop()

    async def _remove_everything(self, caller: Caller) -> AsyncIterator[control.DownProgress]:
        names = [stack.name for stack in self._view.stacks.values()]
        if names:
            await self._writer.submit_all([RemoveStack(name=name, principal=caller.principal, override=True) for name in names])
        last: control.DownProgress | None = None
        while self._view.services or self._view.tasks:
            index = self._writer.applied.index
            errors = (self._view.status_of(task.id).error for task in self._view.tasks.values())
            progress = control.DownProgress(remaining=len(self._view.tasks), message=next(filter(None, errors), ""))
            if progress != last:
                yield progress
                last = progress
            await self._writer.applied.wait_past(index)


def _is_asked_for(event: Event, request: control.EventsRequest) -> bool:
    by_somebody = event.principal.kind is not PrincipalKind.SYSTEM
    return request.stack in ("", event.stack) and (by_somebody or not request.audit)

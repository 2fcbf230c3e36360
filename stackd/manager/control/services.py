"""Handlers that list, watch, inspect and change services, and list their tasks."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress

import msgspec

from stackd.api.control import service as control
from stackd.api.control.revisions import EndingView
from stackd.api.control.urls import URLS, Urls, UrlsRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import ServiceResultView, ServiceView
from stackd.base.errors import NotFound, StackdError
from stackd.engine.admit.commands.services.stops import affected_services
from stackd.engine.admit.commands.services.updates import version_to_edit
from stackd.engine.admit.inputs import (
    ForceUpdate,
    Input,
    PauseService,
    RemoveService,
    RollbackService,
    ScaleService,
    SetSpec,
    SetStopped,
    StageContent,
)
from stackd.engine.slots.slots import has_completed, is_live
from stackd.engine.state.images.local_builds import with_local_build
from stackd.engine.state.model import Revision, Service, SpecRow, Task
from stackd.engine.state.store import View
from stackd.engine.state.volumes.copies import awaits_request
from stackd.manager import views
from stackd.manager.control.local_builds import with_local_builds
from stackd.manager.control.service_update import changed_settings, changed_spec
from stackd.manager.core.lookup import find_node, find_service, known_service
from stackd.manager.core.reply import accepted
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.data_gate import DataGate
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.deploy.later_data import service_rollback_warning
from stackd.manager.views.releases.ending import deployments_of_commit, ending_of_deployments
from stackd.manager.views.releases.results import deployment_result
from stackd.manager.views.releases.service_results import results_beside_failures, results_of_revision
from stackd.manager.views.urls import url_views
from stackd.spec.stack.digest import spec_digest

REFRESH_SECONDS = 1.0
"""Interval at which a service watch stream is refreshed during a start, a monitor period or a canary deployment, whose times
and request counts change without a Raft log entry.
"""

WATCH_PAUSE_RATIO = 9
"""After listing the services, a watch stream pauses at least this many times as long as the listing took. Watching a large,
busy cluster thus uses at most a tenth of the event loop.
"""

SHORT_WATCH_PAUSE_RATIO, SHORT_WATCH_PAUSE_SECONDS = 49, 0.3
"""The higher ratio of pause to listing time that a watch stream uses for short pauses, and the maximum length of such a pause.

Up to 0.3 seconds is hardly noticeable, and a watch then uses 2 % of the event loop.
"""


def watch_pause_seconds(listing_seconds: float) -> float:
    """Return how long a watch stream pauses after it has listed the services in `listing_seconds`."""
    return max(WATCH_PAUSE_RATIO * listing_seconds, min(SHORT_WATCH_PAUSE_RATIO * listing_seconds, SHORT_WATCH_PAUSE_SECONDS))


class ServiceHandlers:
    """RPC handlers for services and tasks."""

    def __init__(self, writer: Writer, tags: TagResolver, gate: DataGate) -> None:
        self._gate = gate
        self._writer = writer
        self._tags = tags

    @property
    def _view(self) -> View:
        return self._writer.view

    @property
    def _show(self) -> views.ContainedViews:
        return views.ContainedViews.of(self._writer)

    @handles(control.SERVICES)
    async def services(self, request: control.ListRequest, caller: Caller) -> control.Services:
        return self._services(request)

    @handles(control.WATCH)
    async def watch(self, request: control.ListRequest, caller: Caller) -> AsyncIterator[control.Services]:
        """Stream the list of services, once immediately and again whenever it changes. Changes are coalesced for a slow
        client.
        """
        time = asyncio.get_running_loop().time
        last: control.Services | None = None
        while True:
            began = time()
            services = self._services(request)
            took = time() - began
            if last is None or services != msgspec.structs.replace(last, index=services.index):
                yield services
                last = services
            await self._pause_watch(request, services, took)
            has_counts = any(one.rollout and one.rollout.canary and one.rollout.canary.tasks for one in services.items)
            has_timer = any(service.is_starting or service.watched_seconds for service in services.items)
            with suppress(TimeoutError):
                async with asyncio.timeout(REFRESH_SECONDS if has_counts or has_timer else None):
                    await self._writer.applied.wait_past(services.index)

    async def _pause_watch(self, request: control.ListRequest, listed: control.Services, listing_seconds: float) -> None:
        """Pause after a listing. A new result of a revision, which ends a command's wait, cuts the pause to its minimum."""
        with suppress(TimeoutError):
            async with asyncio.timeout(watch_pause_seconds(listing_seconds)):
                await asyncio.sleep(WATCH_PAUSE_RATIO * listing_seconds)
                while self._results(request) == listed.results:
                    await self._writer.applied.wait_past(self._writer.applied.index)

    def _services(self, request: control.ListRequest) -> control.Services:
        selected = self._select(request)
        service_results = self._service_results(request, selected)
        ending: EndingView | None = self._show.whole(
            "the ending of a deployment",
            lambda: ending_of_deployments(self._view, self._deployments(request), service_results),
            lambda _: None,  # a command then goes by the services' outcomes
        )
        return control.Services(
            items=tuple(map(self._show.service, selected)),
            index=self._writer.applied.index,
            results=self._results(request),
            service_results=service_results,
            ending=ending,
        )

    def _deployments(self, request: control.ListRequest) -> list[Revision]:
        """Return the revisions whose ending a request asks for, oldest first."""
        found = set(filter(None, map(self._view.revisions.get, (*request.revisions, *request.deployments))))
        for source, commit in request.commits.items():
            found.update(deployments_of_commit(self._view, source, commit))
        return sorted(found, key=lambda revision: (revision.created_at, revision.id))

    def _service_results(self, request: control.ListRequest, selected: list[Service]) -> tuple[ServiceResultView, ...]:
        if not request.names:
            return ()
        if request.revisions:
            revisions = filter(None, map(self._view.revisions.get, request.revisions))
            results = [result for revision in revisions for result in results_of_revision(self._view, revision)]
        else:
            results = results_beside_failures(self._view, selected)
        names = {service.name for service in selected}
        return tuple(result for result in results if result.service in names)

    def _results(self, request: control.ListRequest) -> dict[str, str]:
        revisions = filter(None, map(self._view.revisions.get, request.revisions))
        return {row.id: deployment_result(self._view, row).state.value for row in revisions}

    def _select(self, request: control.ListRequest) -> list[Service]:
        if request.service:
            return [find_service(self._view, request.service)]
        if request.names:
            return [service for name in request.names if (service := known_service(self._view, name)) is not None]
        if request.stack and request.stack not in self._view.stacks:
            raise NotFound("stack.unknown", f'no stack named "{request.stack}"', hint="run `stackd stack ls` to list stacks")
        services: Iterable[Service] = (
            self._view.services_of_stack(request.stack) if request.stack else self._view.services.values()
        )
        return sorted(services, key=lambda service: service.name)

    @handles(URLS)
    async def urls(self, request: UrlsRequest, caller: Caller) -> Urls:
        return Urls(items=tuple(url_views(self._show, request.stacks)))

    @handles(control.TASKS)
    async def tasks(self, request: control.ListRequest, caller: Caller) -> control.Tasks:
        """List tasks by service and slot, with the newest task of a slot first."""
        view = self._view
        found: list[Task] = [task for service in self._select(request) for task in view.tasks_of_service(service.id)]
        if request.node:
            node = find_node(view, request.node)
            found = [task for task in found if task.node_id == node.id]
        if not request.history:
            found = [task for task in found if is_live(task) and not has_completed(self._view, task)]
        found.sort(key=lambda task: (task.created_at, task.version), reverse=True)
        found.sort(key=lambda task: (self._name(task), task.slot, task.node_id if not task.slot else ""))
        return control.Tasks(items=tuple(map(self._show.task, found)))

    def _name(self, task: Task) -> str:
        service = self._view.services.get(task.service_id)
        return service.name if service else ""

    @handles(control.INSPECT)
    async def inspect(self, request: control.NameRequest, caller: Caller) -> control.ServiceDetail:
        service, sees_values = find_service(self._view, request.name), caller.sees_values
        previous = service.previous
        return control.ServiceDetail(
            service=self._show.service(service),
            spec=views.spec_json(self._view, service.spec, values=sees_values),
            previous_spec=views.spec_json(self._view, previous.spec, values=sees_values) if previous else None,
            rollback_warning=service_rollback_warning(self._view, service),
        )

    @handles(control.SCALE)
    async def scale(self, request: control.ScaleRequest, caller: Caller) -> ServiceView:
        name = find_service(self._view, request.name).name
        command = ScaleService(name=name, replicas=request.replicas, principal=caller.principal, override=request.override)
        return await self._change(name, command)

    @handles(control.UPDATE)
    async def update(self, request: control.UpdateRequest, caller: Caller) -> ServiceView:
        """Update a service. Raises Refused("service.stale") on a concurrent change."""
        service = version_to_edit(self._view, find_service(self._view, request.name))
        row = self._view.specs.get(service.spec)
        if row is None:
            raise StackdError("service.spec.missing", f"the spec of {service.name} is missing from the store")
        spec = changed_spec(row.spec, request)
        if request.image is not None and not request.as_written:
            spec = await self._tags.pin_again(spec, service.name if spec == row.spec else "")
        settings = changed_settings(service.settings, request)
        asks_for_image = request.image is not None and awaits_request(self._view, service)
        if spec == row.spec and settings == service.settings and not asks_for_image:
            return self._show.service(service)
        build = None if request.as_written else await self._tags.local_build(service.name)
        unforced = msgspec.structs.replace(spec, force=row.spec.force)
        if request.force and unforced == row.spec and settings == service.settings:  # only --force: no conflict with a source
            return await self._change(service.name, ForceUpdate(name=service.name, principal=caller.principal, build=build))
        if spec != row.spec:
            spec = with_local_build(self._view, service, spec, build)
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

    @handles(control.ROLLBACK)
    async def rollback(self, request: control.NameRequest, caller: Caller) -> ServiceView:
        name = find_service(self._view, request.name).name
        return await self._change(name, RollbackService(name=name, principal=caller.principal, override=request.override))

    @handles(control.PAUSE)
    async def pause(self, request: control.PauseRequest, caller: Caller) -> ServiceView:
        name = find_service(self._view, request.name).name
        return await self._change(name, PauseService(name=name, principal=caller.principal, resume=request.resume))

    @handles(control.SET_STOPPED)
    async def set_stopped(self, request: control.SetStoppedRequest, caller: Caller) -> control.Services:
        command = SetStopped(
            stopped=request.stopped, stacks=request.stacks, services=request.services, principal=caller.principal
        )
        await self._writer.execute(*await with_local_builds(self._view, self._tags, [command]))
        items = (self._show.service(one) for one in affected_services(self._view, command) if not one.removing)
        return control.Services(items=tuple(items), index=self._writer.applied.index)

    async def _change(self, name: str, *inputs: Input) -> ServiceView:
        """Submit a command that changes a service, preceded by any new spec that it refers to, and return the updated
        service.
        """
        await self._gate.execute(*inputs)
        return self._show.service(find_service(self._view, name))

    @handles(control.REMOVE_SERVICE)
    async def remove_service(self, request: control.NameRequest, caller: Caller) -> Empty:
        name = find_service(self._view, request.name).name
        accepted(await self._writer.submit(RemoveService(name=name, principal=caller.principal, override=request.override)))
        return Empty()

"""Asks the nodes about the images and files of the replicas that a deployment changes. Nothing is stored."""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from stackd.api.agent.data_paths import (
    IMAGE_SECONDS,
    ChangedFilesReport,
    ChangedFilesRequest,
    FileConflictsRequest,
    FilesReport,
    FilesRequest,
    ImageSettingsRequest,
    Location,
)
from stackd.api.agent.messages import CHANGED_FILES, FILE_CONFLICTS, HAS_FILES, IMAGE_SETTINGS
from stackd.api.agent.query import Query, QueryRequest, QueryResponse
from stackd.api.views import WarningView
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.model import Service
from stackd.engine.state.services.executor_choice import chosen_executor
from stackd.engine.state.status import Volume
from stackd.engine.state.values import NodeState, PushedImage
from stackd.engine.state.values.data_identity import DiskState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import copy_on, is_stale
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.images.model import ImageSettings
from stackd.images.reference import normalize_image_name
from stackd.manager.deploy.data_paths.git_folders import FolderChange, changed_folders, conflict_hazards
from stackd.manager.deploy.data_paths.hidden_files import KeptUnderNewImage, hidden_files_hazard
from stackd.manager.deploy.data_paths.layout import Layout
from stackd.manager.deploy.data_paths.messages import describe_redirect, describe_unchecked
from stackd.manager.deploy.data_paths.missing_paths import missing_path_warnings, needed_paths
from stackd.manager.deploy.data_paths.redirects import DataRisk, Redirect, assumed_image, find_redirects, judge
from stackd.manager.deploy.data_paths.replicas import ReplicaChange, image_of
from stackd.manager.deploy.dropped_files import Step
from stackd.manager.deploy.orphaned_volumes import OrphanedVolume
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.dispatcher.fresh_look import FreshLook
from stackd.manager.dispatcher.queries import QUERY_TIMEOUT_SECONDS
from stackd.manager.dispatcher.session import SessionLookup
from stackd.spec.builds.recipe import is_built_name
from stackd.spec.hazards import Hazard
from stackd.spec.stack import CONTAINER, TaskSpec

log = logging.getLogger(__name__)

COMPARE_SECONDS = 15.0
"""Time that a node may take to fetch a directory from git, and to compare it with a volume."""

RECONNECT_ATTEMPTS = 20
RECONNECT_PAUSE_SECONDS = 0.5
"""A new leader polls its sources before the nodes have found it."""


class Inspection(NamedTuple):
    """The work that the nodes may do for a caller.

    - `may_fetch`: they download an image that they can't describe otherwise.
    - `sees_hosts`: they look into host folders that no service uses yet.
    - `proven`: the digests of the changes that are known to lose data, so that a node's silence doesn't end their wait.
    """

    may_fetch: bool
    sees_hosts: bool
    proven: tuple[str, ...] = ()


class PathInspector:
    """Finds the data that a deployment would hide from its services."""

    def __init__(self, view: Callable[[], View], session_of: SessionLookup) -> None:
        self._view = view
        self._session_of = session_of
        self.look = FreshLook(view, session_of)
        """It precedes `find_losses`, which knows only the anonymous volumes that are kept already."""

    async def find_losses(self, changes: Iterable[ReplicaChange], inspection: Inspection) -> tuple[OrphanedVolume, ...]:
        by_node: defaultdict[NodeId, list[ReplicaChange]] = defaultdict(list)
        for change in changes:
            if change.node_id in self._view().node_statuses:
                by_node[change.node_id].append(change)
        found = await asyncio.gather(*(self._inspect(node_id, own, inspection) for node_id, own in by_node.items()))
        return tuple(dict.fromkeys(loss for losses in found for loss in losses))

    async def find_missing_paths(self, prepared: PreparedStacks) -> list[WarningView]:
        """Warn of the new bind mounts whose source no suitable node has. A silent node may have it."""
        needs = list(needed_paths(self._view(), prepared))
        asked: defaultdict[NodeId, set[str]] = defaultdict(set)
        for needed in needs:
            for node_id in needed.nodes:
                asked[node_id].add(needed.path)
        found = await asyncio.gather(*(self._absent_paths(node_id, paths) for node_id, paths in asked.items()))
        absent = dict(zip(asked, found, strict=True))
        missing = (needed for needed in needs if all(needed.path in absent[node_id] for node_id in needed.nodes))
        return list(missing_path_warnings(self._view(), missing))

    async def _absent_paths(self, node_id: NodeId, paths: set[str]) -> tuple[str, ...]:
        request = FilesRequest(locations=tuple(Location(name=path) for path in sorted(paths)))
        report = await self._ask(node_id, HAS_FILES, request, QUERY_TIMEOUT_SECONDS)
        return () if report is None else report.absent

    async def find_file_conflicts(self, prepared: PreparedStacks) -> dict[str, list[Hazard]]:
        """Return by stack the files from git that a deployment changes, and that can't arrive in their volumes."""
        changes = list(changed_folders(self._view(), prepared))
        hazards: defaultdict[str, list[Hazard]] = defaultdict(list)
        for change, found in zip(changes, await asyncio.gather(*map(self._file_conflicts, changes)), strict=True):
            hazards[change.stack] += found
        return hazards

    async def _file_conflicts(self, change: FolderChange) -> list[Hazard]:
        """Ask one node. If it is silent, the commit goes on, because the node itself overwrites nothing."""
        await self._wait_for_session(change.node_id)
        view = self._view()
        status = view.node_statuses.get(change.node_id)
        if status is None or status.state is not NodeState.READY:
            return []
        request = FileConflictsRequest(deployed=change.deployed, wanted=change.wanted)
        report = await self._ask(change.node_id, FILE_CONFLICTS, request, COMPARE_SECONDS)
        return [] if report is None else list(conflict_hazards(view, change, report))

    async def find_hidden_files(self, volumes: Sequence[KeptUnderNewImage], *, may_fetch: bool) -> list[tuple[Step, Hazard]]:
        """Return the steps whose new image has changed files that a kept volume would hide. A silent node finds none."""
        reports = await asyncio.gather(*(self._changed_files(kept, may_fetch=may_fetch) for kept in volumes))
        found = []
        for kept, report in zip(volumes, reports, strict=True):
            if report is not None and (hazard := hidden_files_hazard(self._view(), kept, report)) is not None:
                found.append((kept.step, hazard))
        return found

    async def _changed_files(self, kept: KeptUnderNewImage, *, may_fetch: bool) -> ChangedFilesReport | None:
        node_id = kept.copy.node_id
        await self._wait_for_session(node_id)
        old = _image_request(self._view(), kept.step.service, node_id, kept.old, may_fetch=False)
        new = _image_request(self._view(), kept.step.service, node_id, kept.step.spec, may_fetch=may_fetch)
        if old is None or new is None:
            return None
        request = ChangedFilesRequest(old=old, new=new, path=kept.copy.target, covered=kept.covered)
        return await self._ask(node_id, CHANGED_FILES, request, IMAGE_SECONDS + 1)

    async def image_volumes(self, name: str) -> tuple[str, ...] | None:
        """Return the `VOLUME` paths of the image of the service `name`, or None if the node that runs it can't tell."""
        view = self._view()
        service = view.service_named(name)
        if service is None:
            return None
        spec = spec_of(view, service.submitted.spec)
        tasks = (task for task in view.each_task_of_service(service.id) if task.spec == service.submitted.spec)
        statuses = (view.node_statuses.get(task.node_id) for task in tasks if task.node_id)
        node = next((status for status in statuses if status is not None and status.state is NodeState.READY), None)
        if node is None or chosen_executor(service, spec) == "process":
            return None
        settings = await self._read_image(ImageSettingsRequest(container=image_of(spec), node_id=node.id))
        return None if settings is None else settings.volumes

    async def _inspect(self, node_id: NodeId, changes: Sequence[ReplicaChange], inspection: Inspection) -> list[OrphanedVolume]:
        await self._wait_for_session(node_id)
        requests = [_image_requests(self._view(), change, inspection) for change in changes]
        distinct = list(dict.fromkeys(request for pair in requests for request in pair))
        images = dict(zip(distinct, await asyncio.gather(*map(self._read_image, distinct)), strict=True))
        redirects = []
        for change, (old, new) in zip(changes, requests, strict=True):
            assumed = assumed_image(change)
            redirects.append(list(find_redirects(change, images[old] or assumed, images[new] or assumed)))
        locations = _visible_locations(self._view(), (redirect for own in redirects for redirect in own), inspection)
        report: FilesReport | None = FilesReport()
        if locations:
            report = await self._ask(node_id, HAS_FILES, FilesRequest(locations=locations), QUERY_TIMEOUT_SECONDS)

        view = self._view()
        has_files = _known_files(view, node_id, locations, report)
        directory = report.volumes_directory if report else ""
        losses = []
        for change, (_, new), own in zip(changes, requests, redirects, strict=True):
            risks = [judge(redirect, has_files) for redirect in own]
            for redirect, risk in zip(own, risks, strict=True):
                if risk is not DataRisk.HARMLESS:
                    losses.append(describe_redirect(view, redirect, risk, directory))
            if DataRisk.LOSS not in risks and (images[new] is None or report is None):
                losses += _unchecked(view, change, inspection)
        return losses

    async def _wait_for_session(self, node_id: NodeId) -> None:
        for _ in range(RECONNECT_ATTEMPTS):
            status = self._view().node_statuses.get(node_id)
            if status is None or status.state is NodeState.DOWN:
                return
            with suppress(Unavailable):
                self._session_of(node_id)
                return
            await asyncio.sleep(RECONNECT_PAUSE_SECONDS)

    async def _read_image(self, request: ImageSettingsRequest | None) -> ImageSettings | None:
        if request is None:
            return ImageSettings()
        report = await self._ask(request.node_id, IMAGE_SETTINGS, request, IMAGE_SECONDS + 1)
        return report.settings if report else None

    async def _ask[Q: QueryRequest, A: QueryResponse](
        self, node_id: NodeId, query: Query[Q, A], request: Q, seconds: float
    ) -> A | None:
        try:
            return await self._session_of(node_id).queries.ask(query, request, seconds)
        except Unavailable as error:
            log.info("failed to ask a node about the paths of its data: node=%s reason=%s", node_id, error.message)
            return None


def _image_requests(
    view: View, change: ReplicaChange, inspection: Inspection
) -> tuple[ImageSettingsRequest | None, ImageSettingsRequest | None]:
    """Return the requests for the old image and the new one."""
    service = view.service_named(change.old.service)
    if service is None:
        return None, None
    old = _image_request(view, service, change.node_id, change.old.spec, may_fetch=False)
    return old, _image_request(view, service, change.node_id, change.new.spec, may_fetch=inspection.may_fetch)


def _image_request(
    view: View, service: Service, node_id: NodeId, spec: TaskSpec, *, may_fetch: bool
) -> ImageSettingsRequest | None:
    """Return the request for the image of a spec. A host process has none."""
    status = view.node_statuses.get(node_id)
    if status is None or ("process" in status.description.executors and chosen_executor(service, spec) != CONTAINER):
        return None
    pushed = _pushed_image(view, spec.container.image)
    return ImageSettingsRequest(container=image_of(spec), node_id=node_id, pushed=pushed, may_fetch=may_fetch)


def _pushed_image(view: View, image: str) -> PushedImage | None:
    if view.cluster is None:
        return None
    try:
        name = normalize_image_name(image)
    except StackdError:  # admission reports the name
        return None
    return next((pushed for pushed in view.cluster.images if pushed.name == name), None)


def _visible_locations(view: View, redirects: Iterable[Redirect], inspection: Inspection) -> tuple[Location, ...]:
    locations = dict.fromkeys(location for redirect in redirects for location in redirect.locations)
    if inspection.sees_hosts:
        return tuple(locations)
    return tuple(location for location in locations if not is_folder(location.name) or view.copies_of(location.name))


def _known_files(
    view: View, node_id: NodeId, locations: Iterable[Location], report: FilesReport | None
) -> dict[Location, bool]:
    """Combine a node's answer with the records, which stand in for it if there is none."""
    has_files = {}
    if report is not None:
        has_files = dict.fromkeys(report.filled, True) | dict.fromkeys(report.empty, False)
    for location in locations:
        own = copy_on(view, location.name, node_id)
        if report is None and not location.path:
            has_files[location] = _had_files(own)
        if is_folder(location.name) or own.holders:
            continue
        others = (copy for copy in view.copies_of(location.name) if copy.node_id != node_id and not is_stale(copy))
        if any(map(_had_files, others)):
            has_files[location] = True  # the replica goes to that volume's node
    return has_files


def _had_files(copy: Volume) -> bool:
    """Return True if a copy had files when its node last reported it."""
    if copy.found is None:
        return bool(copy.since)
    if copy.found.filesystem is not None:
        return copy.found.filesystem.has_files
    return copy.found.state not in (DiskState.ABSENT, DiskState.EMPTY)


def _unchecked(view: View, change: ReplicaChange, inspection: Inspection) -> Iterator[OrphanedVolume]:
    """Describe a replica that couldn't be checked. It is no news that a plan lacks an image, or that one is yet to be built."""
    image = change.new.spec.container.image
    if not inspection.may_fetch or (is_built_name(image) and _pushed_image(view, image) is None):
        return
    layout = Layout(change.old, change.slot, assumed_image(change))
    for path, mount in sorted(layout.mounts.items()):
        if not mount.read_only and (data := layout.location_at(path)) is not None:
            yield describe_unchecked(view, change, data, waits=change.digest in inspection.proven)

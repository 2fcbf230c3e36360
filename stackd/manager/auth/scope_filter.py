"""Reduction of RPC responses to what a user who is limited to some stacks may see. Anything of an unknown type is left out."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from stackd.api.control.applications import ApplicationStatus
from stackd.api.control.builders import SourceWaitsView
from stackd.api.control.dashboard import KEYS, DashboardSnapshot, build_table
from stackd.api.control.images import PushedImageView
from stackd.api.control.revisions import RevisionView
from stackd.api.control.service import Services
from stackd.api.views import ConfigView, NetworkView, SecretView, SourceView, StackView, StatusView, VolumeView
from stackd.engine.state.limited_access import LimitedAccess, NamedObject
from stackd.manager.core.status_summary import summarize_status


def filter_response(access: LimitedAccess, response: Any) -> Any:
    """Return the part of an RPC response that a user who is restricted to some stacks may see, or None if there is none."""
    if isinstance(response, StatusView):
        return _filter_status(access, response)
    if isinstance(response, ApplicationStatus):
        applications = response.applications and _visible(access, response.applications)
        return ApplicationStatus(status=_filter_status(access, response.status), applications=applications)
    if isinstance(response, Services):
        response = replace(response, service_results=_visible(access, response.service_results))
    if isinstance(getattr(response, "items", None), tuple):
        return replace(response, items=_visible(access, response.items))
    return response if is_visible(access, response) else None


def filter_dashboard(access: LimitedAccess, snapshot: DashboardSnapshot, before: DashboardSnapshot) -> DashboardSnapshot:
    """Return the part of a dashboard snapshot that a user who is restricted to some stacks may see. `before` is the result for
    the previous snapshot.
    """
    statuses = [filter_response(access, status) for status in snapshot.get("clusters", {}).values()]
    rows = {name: _visible(access, table.values()) for name, table in snapshot.items() if name in KEYS}
    return {name: build_table(name, views, before) for name, views in {**rows, "clusters": statuses}.items()}


def is_visible(access: LimitedAccess, item: object) -> bool:
    """Return True if a user who is restricted to some stacks may see one item of an RPC response."""
    view, covers = access.view, access.limit.covers
    row: NamedObject | None
    match item:
        case NetworkView():
            row = view.networks.get(item.name)
        case ConfigView():
            row = view.configs.get(item.name)
        case SecretView():
            row = view.secrets.get(item.name)
        case StackView():
            return covers(item.name)
        case VolumeView():
            return access.sees_volume(item.name, item.node_id)
        case SourceView() | SourceWaitsView():
            return access.owns_source(item.name)
        case RevisionView():
            return all(map(covers, item.stacks)) and (access.owns_source(item.source) if item.source else bool(item.stacks))
        case PushedImageView():
            images = view.cluster.images if view.cluster is not None else ()
            return any(image.name == item.name and access.has_pushed(image) for image in images)
        case _:
            return covers(getattr(item, "stack", ""))
    return row is not None and access.sees_object(row)


def _visible[T](access: LimitedAccess, items: Iterable[T]) -> tuple[T, ...]:
    return tuple(item for item in items if is_visible(access, item))


def _filter_status(access: LimitedAccess, status: StatusView) -> StatusView:
    """Return the cluster status reduced to the user's own stacks. It is built field by field, so that a field added in the
    future is hidden by default.
    """
    stacks, sources = _visible(access, status.stacks), _visible(access, status.sources)
    source_names = {source.name for source in sources}
    problems = tuple(
        one for one in status.problems or () if is_visible(access, one) or (not one.stack and one.source in source_names)
    )
    held_back = tuple(filter(access.limit.covers, status.held_back))
    summary = summarize_status(stacks, sources, problems, held_back)
    return StatusView(
        cluster_id=status.cluster_id,
        cluster_name=status.cluster_name,
        version=status.version,
        leader=status.leader,
        sync=summary.sync,
        health=summary.health,
        converged=summary.converged,
        sources=sources,
        stacks=stacks,
        nodes=status.nodes,
        nodes_ready=status.nodes_ready,
        held_back=held_back,
        problems=problems,
        kept_builds=_visible(access, status.kept_builds),
        missing_backups=_visible(access, status.missing_backups),
        backups=tuple(backup for backup in status.backups if access.sees_volume(backup.volume, backup.node)),
        mirrors=tuple(mirror for mirror in status.mirrors if any(map(access.owns_volume, mirror.volumes))),
        names=tuple(name for name in status.names if access.owns_service(name.service)),
    )

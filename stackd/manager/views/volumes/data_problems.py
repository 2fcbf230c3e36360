"""The problems of data and hosts whose identity is in doubt, and the steps that remain after a cluster restore."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from stackd.api.views import ACT, KNOW, ProblemView, rfc3339
from stackd.base.formatting import format_short_duration
from stackd.base.time import SECOND, Instant
from stackd.engine.schedule.volume_affinity import prefers_backup, way_to_rejoin
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.status import Volume
from stackd.engine.state.values import Role
from stackd.engine.state.values.filesystems import is_unmounted
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import (
    copy_arguments,
    describe_dispute,
    is_disputed,
    is_gone,
    is_stale,
    node_argument,
)
from stackd.engine.state.volumes.departures import describe_host, is_outside_cluster
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.engine.state.volumes.restore_history import (
    data_history,
    is_image_lost,
)
from stackd.manager.core.lookup import node_name
from stackd.manager.views.releases.later_images import later_image_problems
from stackd.manager.views.volumes.data_warnings import data_warnings
from stackd.manager.volumes.views import volume_view


def data_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    """Yield disputed and endangered data, the nodes that run on two hosts, and what is left to do after a cluster restore."""
    disputed = sorted(
        filter(is_disputed, view.volumes.values()),
        key=lambda copy: (bool(copy.holders), not is_outside_cluster(view, copy), copy.key),
    )
    yield from (_dispute(view, copy, now) for copy in {copy.name: copy for copy in disputed}.values())
    yield from later_image_problems(view)
    yield from data_warnings(view)
    yield from _duplicates(view)
    yield from _unreported_nodes(view)
    yield from _lost_images(view)


def _dispute(view: View, disputed: Volume, now: Instant) -> ProblemView:
    name = disputed.name
    copies = sorted((copy for copy in view.copies_of(name) if not copy.removing), key=lambda copy: (copy.hostname, copy.key))
    held = [copy for copy in copies if copy.holders]
    users = [view.service_named(copy.holders[0].service) for copy in held if volume_view(view, copy).used_by]
    if len(held) > 1 and disputed.holders:  # the other replicas' copies are no alternative
        copies = [copy for copy in copies if copy is disputed or not copy.holders]
    return ProblemView(
        level=ACT if users else KNOW,
        kind="volume",
        code="volume.disputed",
        subject=name,
        stack=next((one.stack for one in users if one is not None), ""),
        since=rfc3339(disputed.found_at),
        what=describe_dispute(disputed),
        why="; ".join(_describe_copy(view, copy, now) for copy in copies),
        effect="no task starts with this volume, and it isn't backed up",
        next=", or ".join(_choices(view, disputed, copies)),
        remind_daily=True,
    )


def _choices(view: View, disputed: Volume, copies: list[Volume]) -> Iterator[str]:
    """Yield the ways to end a dispute between `copies`. No command names a node that is no longer a member."""
    argument = shlex.quote(disputed.name)
    is_outside = is_outside_cluster(view, disputed)
    node = "NODE" if is_outside else node_argument(view, disputed.node_id)
    if disputed.filesystem is not None and disputed.filesystem.mount_point != "/" and not is_outside:
        yield f"check that its disk is mounted at {disputed.filesystem.mount_point}"
    for copy in copies:
        if is_gone(copy) or is_outside_cluster(view, copy) or copy.node_id in data_history(view).awaited:
            continue
        yield f"use the copy on {copy.hostname}: `stackd volume abandon {argument} --to {node_argument(view, copy.node_id)}`"
    if is_outside and not is_gone(disputed):
        yield way_to_rejoin(view, disputed)
    may_have_backup = disputed.backup is not None or not is_folder(disputed.name)
    if may_have_backup and view.cluster is not None and view.cluster.backup_targets:
        yield f"restore a backup: `stackd volume restore {argument} --to {node}`"
    if any(prefers_backup(view, copy) for copy in copies):
        return
    if is_outside:
        if all(is_outside_cluster(view, copy) for copy in view.copies_of(disputed.name) if not is_stale(copy)):
            yield f"start empty: `stackd volume abandon {argument}`"
        elif disputed.holders:  # other replicas keep their data
            yield f"start empty: `stackd volume abandon {copy_arguments(view, disputed)}`"
    elif is_gone(disputed):
        yield f"start empty: `stackd volume rm {argument} --node {node}`"
    if _may_be_blank_disk(disputed):
        yield "if the service can always start empty, set `x-stackd: {volumes: {when_lost: empty}}`"


def _may_be_blank_disk(copy: Volume) -> bool:
    if copy.found is None or not is_folder(copy.name):
        return False
    return is_gone(copy) and not is_unmounted(copy.filesystem, copy.found.filesystem)


def _describe_copy(view: View, copy: Volume, now: Instant) -> str:
    def ago(at: Instant) -> str:
        return f"{format_short_duration(max(0, now - at) / SECOND)} ago"

    found = copy.found
    if found is None:
        state = "hasn't reported its copy"
    elif is_gone(copy):
        state = "has no data"
    else:
        state = f"has generation {found.mark.generation}" if found.mark is not None else "has an unmarked copy"
        state += f", written {ago(found.written_at)}" if found.written_at else ""
        state += " and still in use" if found.is_in_use else ""
    backup = f" (last backup {ago(copy.backup.at)})" if copy.backup is not None and copy.backup.at else ""
    return f"{describe_host(view, copy)} {state}{backup}"


def _duplicates(view: View) -> Iterator[ProblemView]:
    for status in view.node_statuses.values():
        if status.duplicates:
            name = node_name(view, status.id)
            others = " and ".join(f"{one.hostname} at {one.address}" for one in status.duplicates)
            yield ProblemView(
                level=ACT,
                kind="duplicate-node",
                code="node.duplicate",
                subject=name,
                what=f"several hosts have the identity of node {name}",
                why=f"{name} at {status.address} was there first, and {others} has a copy of its data directory",
                effect="the copy gets no tasks",
                next="switch the copy off, or run `stackd cluster leave --force` on it and join it as a new node",
            )


def _unreported_nodes(view: View) -> Iterator[ProblemView]:
    history = data_history(view)
    if not (nodes := [node for key in history.awaited if (node := view.nodes.get(key)) is not None]):
        return
    steps = []
    if any(node.role is Role.WORKER for node in nodes):
        steps.append("if the manager's address is new, restart the workers with --manager-addr")
    steps.append(f"remove those that are gone: `stackd node rm {' '.join(node_argument(view, node.id) for node in nodes)}`")
    volumes = sorted({copy.name for node in nodes for copy in view.volumes_on(node.id) if copy.holders})
    steps += [f"if {name} is lost: `stackd volume restore {shlex.quote(name)} --to NODE`" for name in volumes]
    if any(ENTRY_LABEL in dict(node.labels) for node in nodes):
        steps.append("replace lost entry nodes: `stackd node update --entry on NODE`")
    yield ProblemView(
        level=ACT,
        kind="restore",
        subject="cluster",
        since=rfc3339(history.restored_at),
        what="the restore of the cluster isn't finished",
        why=f"no report yet from {', '.join(sorted(node_name(view, node.id) for node in nodes))}",
        effect="what is shown of those nodes and their tasks is from the backup",
        next="; ".join(steps),
    )


def _lost_images(view: View) -> Iterator[ProblemView]:
    restored_at = data_history(view).restored_at
    for image in view.cluster.images if view.cluster is not None else ():
        if is_image_lost(view, image):
            yield ProblemView(
                level=KNOW,
                kind="image",
                subject=image.name,
                since=rfc3339(restored_at),
                what=f"the pushed image {image.name} is gone",
                why="a cluster backup contains no images",
                effect="only nodes that already have it can start its tasks",
                next=f"run `stackd image push {image.name}` again, or `stackd image rm --pushed {image.name}`",
            )

"""Lists the writable directories from git that a deployment changes, and describes what keeps their files out. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from stackd.api.agent.data_paths import FileConflictsReport
from stackd.base.ids import NodeId
from stackd.engine.state.status import FileConflict
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.views.hazards.definitions import DefinedService, definition_of, running_definition
from stackd.manager.views.volumes.file_conflicts import names_in_git, take_git_choice, visible_conflicts
from stackd.spec.hazards import Hazard
from stackd.spec.stack import Mount
from stackd.spec.volumes.git_volumes import git_volumes, prefers_git

NAMED_FILES = 10
"""Maximum number of files in one hazard."""


class FolderChange(NamedTuple):
    """A node's copy of a volume that gets other files from git. `services` are the new versions of those that mount it."""

    stack: str
    node_id: NodeId
    deployed: Mount
    wanted: Mount
    services: tuple[DefinedService, ...]


def changed_folders(view: View, prepared: PreparedStacks) -> Iterator[FolderChange]:
    specs = {row.digest: row for row in prepared.specs}
    for manifest in prepared.manifests:
        services = definition_of(view, manifest, specs).services
        wanted = {volume: mount for service in services for volume, mount in git_volumes(service.task).items()}
        if not wanted:
            continue
        running = running_definition(view, manifest.name).services
        deployed = {volume: mount for service in running for volume, mount in git_volumes(service.task).items()}
        for volume in sorted(wanted.keys() & deployed.keys()):
            if wanted[volume].content == deployed[volume].content:
                continue
            users = tuple(service for service in services if volume in git_volumes(service.task))
            for copy in view.copies_of(volume):
                if copy.holders:
                    yield FolderChange(manifest.name, copy.node_id, deployed[volume], wanted[volume], users)


def conflict_hazards(view: View, change: FolderChange, report: FileConflictsReport) -> Iterator[Hazard]:
    """Yield a hazard if a node has found files for which no service prefers git's version."""
    volume = change.wanted.source
    unsettled = (path for path in report.paths if not any(prefers_git(one.task, volume, path) for one in change.services))
    conflicts = [FileConflict(volume=volume, path=path) for path in unsettled]
    service = max(change.services, key=lambda one: len(visible_conflicts(one.task, conflicts)))
    seen = visible_conflicts(service.task, conflicts)
    if not seen:
        return
    names = names_in_git(service.task, seen[:NAMED_FILES])
    if len(seen) > NAMED_FILES:
        names += f" and {len(seen) - NAMED_FILES} more files"
    yield Hazard(
        code="volume.file_conflict",
        subject=volume,
        message=f"the commit changes {names}, which {change.stack} has also changed on {node_name(view, change.node_id)}",
        choices=(
            f"{take_git_choice(service.task, seen[:NAMED_FILES])} (the copy goes to {report.copies})",
            "to keep the program's version, undo the change in git, or remove the file from git",
        ),
        key=f"services.{service.name}.volumes",
    )

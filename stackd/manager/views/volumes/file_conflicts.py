"""Describes the files that both a commit and a program have changed, in a writable directory from git."""

from __future__ import annotations

import posixpath
from collections import defaultdict
from collections.abc import Iterator, Sequence

from stackd.api.views import ACT, ProblemView
from stackd.base.ids import ServiceId, SpecDigest
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.status import FileConflict
from stackd.engine.state.task_state import has_process
from stackd.engine.state.view import View
from stackd.spec.stack import TaskSpec
from stackd.spec.volumes.git_volumes import container_paths, git_volumes


def file_conflict_problems(view: View) -> Iterator[ProblemView]:
    """Yield a problem for each service that runs with the program's version of a file that its commit has changed."""
    found: defaultdict[tuple[ServiceId, SpecDigest], dict[FileConflict, None]] = defaultdict(dict)
    for status in view.statuses.values():
        if status.file_conflicts and has_process(status.state) and (task := view.tasks.get(status.id)):
            found[task.service_id, task.spec].update(dict.fromkeys(status.file_conflicts))
    for (service_id, digest), conflicts in sorted(found.items()):
        spec = spec_of(view, digest)
        if (service := view.services.get(service_id)) and (seen := visible_conflicts(spec, list(conflicts))):
            yield ProblemView(
                level=ACT,
                kind="file-conflict",
                subject=service.name,
                stack=service.stack,
                what=f"{service.name} runs without git's version of {names_in_git(spec, seen)}",
                why="the program has changed the same files, and stackd doesn't overwrite them",
                next=take_git_choice(spec, seen),
            )


def visible_conflicts(spec: TaskSpec, conflicts: Sequence[FileConflict]) -> list[FileConflict]:
    """Return the conflicts in the parts of its volumes that a task mounts."""
    return [conflict for conflict in conflicts if any(container_paths(spec, conflict.volume, conflict.path))]


def names_in_git(spec: TaskSpec, conflicts: Sequence[FileConflict]) -> str:
    volumes = git_volumes(spec)
    return ", ".join(posixpath.join(volumes[conflict.volume].seeded_from, conflict.path) for conflict in conflicts)


def take_git_choice(spec: TaskSpec, conflicts: Sequence[FileConflict]) -> str:
    paths = (str(next(container_paths(spec, conflict.volume, conflict.path))) for conflict in conflicts)
    listed = ", ".join(f'"{path}"' for path in dict.fromkeys((*spec.prefer_git, *paths)))
    return f"to take git's version and keep a copy, give the service `x-stackd: {{volumes: {{prefer_git: [{listed}]}}}}`"

"""Warnings about files that services keep outside their volumes, with the steps that rescue them. Read-only.

They are guesses, so they are never notified, and they name only folders.
"""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from stackd.api.views import KNOW, ProblemView, WarningView, rfc3339
from stackd.api.views.problems import OUTSIDE_VOLUMES
from stackd.base.time import DAY, after
from stackd.engine.slots.slots import is_live
from stackd.engine.state.values.layers import KEEP_TIME, DataFolder, LayerReport, is_in_any
from stackd.engine.state.view import View
from stackd.engine.state.volumes.layers import mounted_paths, wanted_folders
from stackd.engine.state.volumes.outside_data import NEW_FOLDER
from stackd.manager.views.hazards.data_choices import ways_to_keep

MAX_NAMES_SHOWN = 10


class _Copy(NamedTuple):
    """A folder as one container has it."""

    layer: LayerReport
    folder: DataFolder


def layer_problems(view: View) -> Iterator[ProblemView]:
    """Yield one warning for each folder of a service, however many containers have it."""
    found: defaultdict[tuple[str, str], list[_Copy]] = defaultdict(list)
    for status in view.node_statuses.values():
        for layer in status.description.layers:
            for folder in wanted_folders(view, layer):
                found[layer.service, folder.path].append(_Copy(layer, folder))
    for (service, path), copies in sorted(found.items()):
        if left := _not_rescued(copies):
            is_mounted = is_in_any(path, mounted_paths(view, service))
            yield _problem(view, sorted(left, key=lambda copy: copy.layer.ready_at), is_mounted=is_mounted)


def layer_warnings(view: View, stacks: Collection[str]) -> Iterator[WarningView]:
    """Yield the warnings of a plan that deploys `stacks`."""
    for problem in layer_problems(view):
        if problem.stack in stacks:
            yield WarningView(message=f"{problem.what}: {problem.why}", hint=problem.next)


def _not_rescued(copies: Sequence[_Copy]) -> list[_Copy]:
    """Leave out what a user has copied. Databases can't be merged, so the choice of one settles all that have ended."""
    if any(copy.folder.is_copied and copy.folder.has_database for copy in copies):
        return [copy for copy in copies if not copy.layer.ended_at]
    return [copy for copy in copies if not copy.folder.is_copied]


def _problem(view: View, copies: Sequence[_Copy], *, is_mounted: bool) -> ProblemView:
    layer, folder = copies[0]
    content = "a database" if any(copy.folder.has_database for copy in copies) else "files"
    ends = [copy.layer.ended_at for copy in copies if copy.layer.ended_at]
    is_passed_on = not ends and _is_passed_on(view, layer.service, folder.path)
    if ends:
        what = f"{layer.service} has left {content} behind in {folder.path}, outside its volumes"
        why = f"new tasks lack that data, and the ended container is kept until {rfc3339(after(min(ends), KEEP_TIME))}"
    elif is_passed_on:
        what = f"{layer.service} keeps {content} in {folder.path}, outside its volumes"
        why = "that data survives a restart, but has no backup, stays behind on its node, and makes a new image wait"
    else:
        what = f"{layer.service} keeps {content} in {folder.path}, outside its volumes"
        why = f"a release or restart starts without that data, and keeps the old container for {KEEP_TIME // DAY} days"
    service = view.service_named(layer.service)
    if service is None:
        downloads = [f"stackd cp {_source(copy)} {copy.layer.name}" for copy in copies[:MAX_NAMES_SHOWN]]
        hint = f"the service is gone; to download the data, an admin runs `{' && '.join(downloads)}`"
    elif is_passed_on:
        hint = "; or ".join(ways_to_keep(service, folder, service.settings.disposable_paths))
    else:
        hint = _rescue_steps(copies, is_mounted=is_mounted)
    return ProblemView(
        level=KNOW,
        kind=OUTSIDE_VOLUMES,
        code="volume.files_outside",
        subject=layer.service,
        stack=layer.stack,
        what=what,
        why=why,
        next=hint,
        expected=True,
    )


def _is_passed_on(view: View, service_name: str, path: str) -> bool:
    """Return True if nodes copy a folder of a service into its next task."""
    service = view.service_named(service_name)
    tasks = () if service is None else view.each_task_of_service(service.id)
    return any(folder.path == path for task in tasks if is_live(task) for folder in view.status_of(task.id).outside_data)


def _rescue_steps(copies: Sequence[_Copy], *, is_mounted: bool) -> str:
    """Return the hint. The service stops first, so that its database is complete and no program overwrites the copy."""
    service = copies[0].layer.service
    path = copies[0].folder.path
    target = path
    steps = [f"run `stackd stop {service}`"]
    if not is_mounted and any(copy.folder.has_program for copy in copies):
        target = NEW_FOLDER
        steps.append(f"deploy it with a volume at {target}, and make it keep its data there, because {path} has code too")
    elif not is_mounted:
        steps.append(f"deploy it with a volume at {target}")
    if not is_mounted:
        steps[-1] += " (the result says that it is stopped)"
    chosen = copies[:MAX_NAMES_SHOWN]
    remark = ""
    if databases := [copy for copy in copies if copy.folder.has_database]:
        first, *others = sorted(databases, key=lambda copy: -copy.layer.served_ns)  # those that still run come last
        chosen = [first]
        if is_mounted:
            remark = ", which overwrites the volume's database"
        if others:
            remark += f" (other versions are in {', '.join(copy.layer.name for copy in others[:MAX_NAMES_SHOWN])})"
    unpack = f"stackd run -i -u 0 --entrypoint tar {service} -xf - -C {shlex.quote(target)}"
    commands = " && ".join(f"stackd cp {_source(copy)} - | {unpack}" for copy in chosen)
    steps += [f"run `{commands}`{remark}", f"run `stackd start {service}`"]
    numbered = "; ".join(f"({number}) {step}" for number, step in enumerate(steps, start=1))
    return f"to keep the data, as an admin: {numbered}. If it may be lost, list {path} in `x-stackd.volumes.disposable`"


def _source(copy: _Copy) -> str:
    return shlex.quote(f"{copy.layer.name}:{copy.folder.path.rstrip('/')}/.")

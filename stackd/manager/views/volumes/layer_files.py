"""Warnings about files that services keep outside their volumes, with the steps that rescue them. Read-only.

They are guesses, so they are never notified.
"""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from stackd.api.views import KNOW, ProblemView, WarningView, rfc3339
from stackd.api.views.problems import OUTSIDE_VOLUMES
from stackd.base.ids import NodeId
from stackd.base.time import DAY, after
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.model import Service
from stackd.engine.state.model.containers import ReplicaContainer
from stackd.engine.state.values.layers import KEEP_TIME, DataFolder, LayerReport, is_in_any
from stackd.engine.state.view import View
from stackd.engine.state.volumes.layers import is_single, mounted_paths, wanted_folders
from stackd.engine.state.volumes.outside_data import (
    NEW_FOLDER,
    containers_of,
    data_in,
    describe_folders,
    mount_for,
    replicas_with_containers,
)
from stackd.manager.core.lookup import node_name
from stackd.manager.views.hazards.data_choices import ways_to_keep
from stackd.spec.stack import ServiceMode, WhenLost

MAX_NAMES_SHOWN = 10


class _Copy(NamedTuple):
    """A folder as one container has it. `container` is set if a replica uses that container, or will start it again."""

    layer: LayerReport
    folder: DataFolder
    container: ReplicaContainer | None

    @property
    def is_left_behind(self) -> bool:
        return bool(self.layer.ended_at) and self.container is None


def layer_problems(view: View) -> Iterator[ProblemView]:
    """Yield a warning for each folder of a service, however many containers have it, and one more if it also has data there."""
    return _problems_of(view, _find_copies(view, view))


def _problems_of(view: View, copies: Iterable[_Copy]) -> Iterator[ProblemView]:
    protected: defaultdict[tuple[str, str], list[_Copy]] = defaultdict(list)
    others: defaultdict[tuple[str, str], list[_Copy]] = defaultdict(list)
    for copy in copies:
        found = protected if _is_protected(view, copy) else others
        found[copy.layer.service, copy.folder.path].append(copy)
    for key in sorted({*protected, *others}):
        service = view.service_named(key[0])
        if service is not None and key in protected:
            yield _data_problem(view, service, protected[key])
        left = sorted(_not_rescued(others[key]), key=lambda copy: copy.layer.ready_at)
        if key in protected:
            left = [copy for copy in left if copy.is_left_behind]
        if left:
            yield _files_problem(view, left, has_other_data=key in protected)


def _find_copies(view: View, planned: View) -> Iterator[_Copy]:
    """Yield the folders that nodes have reported, unless the definitions in `planned` let them go."""
    for status in view.node_statuses.values():
        for layer in status.description.layers:
            container = _current_container(view, status.id, layer)
            # A container may stay much longer for a rollback, which is no reason to go on warning.
            if container is None and layer.ended_at and _is_held_too_long(view, status.id, layer):
                continue
            yield from (_Copy(layer, folder, container) for folder in wanted_folders(planned, layer))


def _is_held_too_long(view: View, node_id: NodeId, layer: LayerReport) -> bool:
    held = (container.task_id for record in view.containers_on(node_id) for container in record.containers)
    return layer.task_id in held and view.has_passed(after(layer.ended_at, KEEP_TIME))


def _current_container(view: View, node_id: NodeId, layer: LayerReport) -> ReplicaContainer | None:
    service = view.service_named(layer.service)
    if service is None:
        return None
    for key in replicas_with_containers(view, service):
        for container in containers_of(view, service, key):
            if container.is_earlier or container.node_id != node_id:
                continue
            # A node of 2.0 names no task.
            if layer.task_id == container.task_id or not (layer.task_id or layer.ended_at):
                return container
    return None


def _is_protected(view: View, copy: _Copy) -> bool:
    """Return True for a database or uploads that no step gives up unasked."""
    service = view.service_named(copy.layer.service)
    if service is None or copy.container is None:
        return False
    return any(folder.path == copy.folder.path for folder in data_in(copy.container, service))


def layer_warnings(before: View, after: View, stacks: Collection[str]) -> Iterator[WarningView]:
    """Yield the warnings of a plan that deploys `stacks`. A forecast has no containers, so those are taken from `before`."""
    copies = (copy for copy in _find_copies(before, after) if copy.layer.stack in stacks)
    for problem in _problems_of(after, (copy for copy in copies if not _gets_volume(before, after, copy))):
        yield WarningView(message=f"{problem.what}: {problem.why}", hint=problem.next)


def _gets_volume(before: View, after: View, copy: _Copy) -> bool:
    """Return True if a plan has a folder's data copied into a volume."""
    service = after.service_named(copy.layer.service)
    if service is None or copy.container is None or not _is_protected(after, copy):
        return False
    targets = {mount.target for mount in spec_of(before, copy.container.spec).container.mounts}
    return mount_for(copy.folder, spec_of(after, service.submitted.spec), targets) is not None


def _not_rescued(copies: Sequence[_Copy]) -> list[_Copy]:
    """Leave out what a user has copied. Databases can't be merged, so the choice of one settles all that have ended."""
    if any(copy.folder.is_copied and copy.folder.has_database for copy in copies):
        return [copy for copy in copies if not copy.is_left_behind]
    return [copy for copy in copies if not copy.folder.is_copied]


def _data_problem(view: View, service: Service, copies: Sequence[_Copy]) -> ProblemView:
    containers = [copy.container for copy in copies if copy.container is not None]
    folder = next(folder for folder in data_in(containers[0], service) if folder.path == copies[0].folder.path)
    nodes = " or ".join(sorted({node_name(view, container.node_id) for container in containers})[:MAX_NAMES_SHOWN])
    if service.settings.when_lost is WhenLost.EMPTY:
        without_node = f"it is left behind if {nodes} is drained or lost"
    elif is_single(view, service) or service.settings.mode is ServiceMode.GLOBAL:
        without_node = f"the service waits if {nodes} is drained or lost"
    else:
        without_node = f"a replica waits if {nodes} is drained, and starts without its part if that node is lost"
    return _problem(
        copies[0].layer,
        what=f"{service.name} keeps {describe_folders([folder])}, outside its volumes",
        why=f"that data survives a restart, but has no backup; a release that would drop it asks first, and {without_node}",
        hint="; or ".join(ways_to_keep(service, folder, service.settings.disposable_paths)),
    )


def _files_problem(view: View, copies: Sequence[_Copy], *, has_other_data: bool) -> ProblemView:
    """Describe files that the next task may lack. With `has_other_data`, a volume would get the present container's."""
    layer, folder, _ = copies[0]
    content = "a database" if any(copy.folder.has_database for copy in copies) else "files"
    kept = f"keeps the old container for at least {KEEP_TIME // DAY} days"
    what = f"{layer.service} keeps {content} in {folder.path}, outside its volumes"
    if ends := [copy.layer.ended_at for copy in copies if copy.is_left_behind]:
        what = f"{layer.service} has left {content} behind in {folder.path}, outside its volumes"
        until = rfc3339(after(min(ends), KEEP_TIME))
        why = f"new tasks lack that data, and the ended container is kept at least until {until}"
    elif all(copy.container is not None for copy in copies):
        why = f"that data survives a restart, but a release or a move to another node starts without it, and {kept}"
    else:
        why = f"a release or restart starts without that data, and {kept}"
    downloads = " && ".join(f"stackd cp {_source(copy)} {copy.layer.name}" for copy in copies[:MAX_NAMES_SHOWN])
    if view.service_named(layer.service) is None:
        hint = f"the service is gone; to download the data, an admin runs `{downloads}`"
    elif has_other_data:
        hint = f"the service has other data there now; to download what was left, an admin runs `{downloads}`"
    else:
        hint = _rescue_steps(copies, is_mounted=is_in_any(folder.path, mounted_paths(view, layer.service)))
    return _problem(layer, what=what, why=why, hint=hint)


def _problem(layer: LayerReport, *, what: str, why: str, hint: str) -> ProblemView:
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

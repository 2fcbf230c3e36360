"""Warns that a rollback by hand starts older code on later data, or leaves data behind in a container. No I/O.

The user has asked, so nothing is refused.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from stackd.base.errors import Refused
from stackd.base.ids import SpecDigest
from stackd.engine.slots.slots import spec_of
from stackd.engine.slots.volumes.data_guard import data_left_in_containers, later_writes, returning_service
from stackd.engine.slots.volumes.data_writers import program_of
from stackd.engine.state.dirty import JOB_MODES
from stackd.engine.state.model import Service
from stackd.engine.state.model.data_writers import Program
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.releases.records import content_of
from stackd.engine.state.view import View
from stackd.engine.state.volumes.outside_data import describe_folders
from stackd.engine.state.volumes.stack_data import stack_data

_DATA_STAYS = "the data is not rolled back"


def later_data_warnings(view: View, stacks: Iterable[StackManifest], find_snapshots: Callable[[], object]) -> Iterator[str]:
    """Yield a warning for each service of `stacks` that would start on later data.

    `find_snapshots` raises Refused if `--with-data` would find none for this rollback.
    """
    for stack in stacks:
        for old in stack.services:
            if warning := _describe_later_data(view, returning_service(view, stack.name, old), old.spec):
                yield f"{warning}; {_describe_snapshots(find_snapshots)}"


def left_data_warnings(view: View, stacks: Iterable[StackManifest]) -> Iterator[str]:
    """Yield a warning for each service that the return to `stacks` would separate from the data in its containers."""
    for stack in stacks:
        earlier = {view.full_service_name(stack.name, old.name): old.spec for old in stack.services}
        for service in sorted(view.services_of_stack(stack.name), key=lambda service: service.name):
            if not service.removing and (warning := _describe_left_data(view, service, earlier.get(service.name))):
                yield warning


def _describe_left_data(view: View, service: Service, spec: SpecDigest | None) -> str:
    left = data_left_in_containers(view, service, None if spec is None else spec_of(view, spec))
    if not left:
        return ""
    data = describe_folders(folder for container in left for folder in container.folders)
    return f"{service.name} leaves {data} behind in its present container, which is kept; `stackd status` shows how to get it"


def service_rollback_warning(view: View, service: Service) -> str:
    """Return the warning for `service rollback`, or "" if the previous version finds its data as it has left it."""
    if service.previous is None or service.next is not None:  # a rollback only cancels a queued version
        return ""
    spec = service.previous.spec
    return "; ".join(filter(None, (_later_data_warning(view, service, spec), _describe_left_data(view, service, spec))))


def _later_data_warning(view: View, service: Service, spec: SpecDigest) -> str:
    warning = _describe_later_data(view, service, spec)
    if not warning:
        return ""
    if any(checkpoint.saved for checkpoint in stack_data(view, service.stack).checkpoints):
        return f"{warning}; `stackd rollback {service.stack} --with-data` also restores a snapshot"
    return f"{warning}; {_DATA_STAYS}"


def _describe_later_data(view: View, service: Service, spec: SpecDigest) -> str:
    """Return a sentence about the data that has been opened since a service last had `spec`, or "" if there is none."""
    if service.settings.mode in JOB_MODES:
        return ""
    old = spec_of(view, spec)
    if not service.removing and program_of(spec_of(view, service.spec)).is_same(program_of(old)):
        return ""  # it isn't restarted
    earlier = _programs_released_before(view, service, program_of(old))
    names = set()
    for write in later_writes(view, service, old):
        if write.program is None or not any(map(write.program.is_same, earlier)):
            names.add(write.copy.name)
    if not names:
        return ""
    return f"{service.name} starts on data that a later version has opened ({', '.join(sorted(names))})"


def _programs_released_before(view: View, service: Service, program: Program) -> Sequence[Program]:
    """Return a service's versions from before the first release of `program`. To leave those is no step back."""
    earlier: list[Program] = []
    for release in view.stored_releases(service.stack):
        content = content_of(view, release.manifest)
        if content is None:
            continue
        for wanted in content.services:
            if view.full_service_name(service.stack, wanted.name) != service.name:
                continue
            released = program_of(spec_of(view, wanted.spec))
            if released.is_same(program):
                return earlier
            earlier.append(released)
    return []


def _describe_snapshots(find_snapshots: Callable[[], object]) -> str:
    try:
        find_snapshots()
    except Refused:
        return _DATA_STAYS
    return "add --with-data to restore the snapshot from before that version"

"""Warnings about data that is at risk although its services run. Read-only."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator

from stackd.api.views import ProblemView, WarningView
from stackd.base.ids import NodeId
from stackd.engine.slots.slots import is_live
from stackd.engine.state.disposable import is_disposable
from stackd.engine.state.model import Service, Task
from stackd.engine.state.persistent_volumes import is_folder, persistent_volumes, writable_mounts
from stackd.engine.state.status import Volume
from stackd.engine.state.task_data import describe_data, users_of
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volume_copies import copy_arguments, is_gone, node_argument, reports_data
from stackd.engine.state.written_directories import SHARING_HINT, Directory, written_directories
from stackd.manager.core.lookup import node_name
from stackd.manager.views.problems import KNOW
from stackd.spec.mount_targets import is_database_directory
from stackd.spec.stack import TaskSpec, UpdateOrder, WhenLost
from stackd.spec.stack.service import HostFolders

WRITERS_SHOWN = 4


def data_warnings(view: View) -> Iterator[ProblemView]:
    """Yield the warnings for `stackd status`: two writers, and copies that are abandoned, empty or beyond `when_lost`."""
    yield from _shared_directories(view)
    for copy in view.volumes.values():
        yield from _abandoned(view, copy)
        yield from _empty_external(view, copy)
        yield from _unrestorable(view, copy)


def planned_data_warnings(before: View, after: View, stacks: Collection[str]) -> Iterator[WarningView]:
    """Yield the warnings of a plan that deploys `stacks`."""
    for one in _shared_directories(after) if stacks else ():
        if one.stack in stacks:
            yield WarningView(message=f"{one.what}: {one.why}", hint=one.next)
    for stack in filter(None, map(after.stacks.get, sorted(stacks))):
        for name in stack.external_volumes:
            if after.copies_of(name) and not before.copies_of(name):
                message = f"no service has used the external volume {name} yet; a node that lacks it creates an empty one"
                yield WarningView(message=message, hint="check its name, and constrain the service to the node that has it")
        for service in (one.submitted for one in after.services_of_stack(stack.name) if not one.removing):
            row = after.specs.get(service.spec)
            if service.settings.when_lost is WhenLost.RESTORE and row and writable_mounts(row.spec) and not row.spec.fence:
                risk = "a node that is only cut off goes on writing to its copy, and the restored one lacks those writes"
                message = f"{service.name} has `when_lost: restore` without `fence`: {risk}"
                yield WarningView(message=message, hint="set `x-stackd: {fence: true}`")


def _shared_directories(view: View) -> Iterator[ProblemView]:
    """Yield one warning for each stack and directory with several writers."""
    writers: defaultdict[Directory, set[tuple[str, str]]] = defaultdict(set)
    for writes in view.memoized(_service_writes, {one.id: (one,) for one in view.services.values()}).values():
        for directory, stack, writer in writes:
            writers[directory].add((stack, writer))
    shared = {(stack, str(one)): one for one, found in sorted(writers.items()) if len(found) > 1 for stack, _ in sorted(found)}
    for (stack, _), directory in shared.items():
        own = sorted(name for its, name in writers[directory] if its == stack)
        names = own[:WRITERS_SHOWN] + ["others"] * (len(own) > WRITERS_SHOWN)
        names += ["a task of another stack"] * (len(own) < len(writers[directory]))
        where = f" on {node_name(view, directory.node_id)}" if directory.node_id else ""
        yield ProblemView(
            level=KNOW,
            kind="warning",
            code="volume.shared",
            subject=directory.name,
            stack=stack,
            what=f"{', '.join(names[:-1])} and {names[-1]} share the writable {directory}{where}",
            why="two writers can corrupt each other's files",
            next=f"leave it to one task at a time, and let the others mount it read-only; {SHARING_HINT}",
        )


def _service_writes(view: View, service: Service) -> list[tuple[Directory, str, str]]:
    """Return each directory that a service writes to, with the stack and the writer. Jobs and `shared` services don't count."""
    row = view.specs.get(service.spec)
    if row is None or not writable_mounts(row.spec) or service.iteration or service.settings.shares_data:
        return []
    tasks = view.each_task_of_service(service.id)
    return [(directory, service.stack, writer) for task in tasks for directory, writer in _writes_of(view, service, task)]


def _writes_of(view: View, service: Service, task: Task) -> Iterator[tuple[Directory, str]]:
    """Yield each directory that a task writes to, with the name of the writer."""
    status, row = view.status_of(task.id), view.specs.get(task.spec)
    if row is None or not (task.node_id and is_live(task)) or is_terminal(status.state):
        return
    name = f"{service.name}.{task.slot or node_name(view, task.node_id)}"
    for directory, mount in written_directories(service, row.spec, task.node_id):
        if is_folder(directory.name) and all(one.target != mount.target for one in status.data):
            if not is_database_directory(row.spec.container, mount.target):
                continue  # it may be a file
            if task.slot and status.state is TaskState.RUNNING and reports_data(view, task.node_id):
                directory = directory._replace(node_id=NodeId(""))
        yield directory, f"the canary of {name}" if task.is_canary else name
        if _overlaps(service, row.spec):
            yield directory, f"the start-first successor of {name}"
    if _overlaps(service, row.spec) and not service.settings.unless_data:
        for kept in (Directory(one.name, "", task.node_id) for one in status.data if not is_folder(one.name)):
            yield from ((kept, name), (kept, f"the start-first successor of {name}"))


def _overlaps(service: Service, spec: TaskSpec) -> bool:
    """Return True if an update runs a replica's old and new task at once. A named local volume makes it stop-first."""
    return service.settings.update.order is UpdateOrder.START_FIRST and not persistent_volumes(spec)


def _abandoned(view: View, copy: Volume) -> Iterator[ProblemView]:
    """Yield a warning if a replica went on without the last writes to a copy, until a user confirms its present one."""
    holder = copy.abandoned_by
    if holder is None or holder in copy.holders or copy.removing or is_gone(copy):
        return
    service, node = view.service_named(holder.service), view.node_statuses.get(copy.node_id)
    present = next((one for one in view.copies_of(copy.name) if one.since and holder in users_of(view, one)), None)
    if service is None or present is None or service.settings.when_lost is WhenLost.EMPTY or is_disposable(view, present):
        return
    then = f"copy what you need from {copy.hostname}, then confirm the present data: {_confirmation(view, present)}"
    if holder in users_of(view, present, pinned=True):
        if node is None or node.state is NodeState.DOWN:
            return  # nothing can be saved from it yet
        what = f"the stale copy of {describe_data(copy)} on {copy.hostname} may have newer writes"
        why = f"{service.name} went on without them on {present.hostname} while {copy.hostname} was away"
    elif service.settings.host_folders is HostFolders.SYNCED:
        return
    else:
        what = f"{service.name} now uses the {describe_data(copy)} on {present.hostname}, and not the one on {copy.hostname}"
        why = "each node has its own files there"
        then += "; set `x-stackd.volumes.host_folders` to `local` to wait for the node, or to `synced` if you keep them in step"
    yield ProblemView(
        level=KNOW,
        kind="warning",
        code="volume.left_behind",
        subject=copy.name,
        stack=service.stack,
        what=what,
        why=why,
        next=then,
    )


def _empty_external(view: View, copy: Volume) -> Iterator[ProblemView]:
    """Yield a warning for an external volume that stackd had to create, unless one of its users defines it."""
    users = filter(None, (view.service_named(one.service) for one in users_of(view, copy))) if copy.started_empty else ()
    stacks = [stack for one in users if (stack := view.stacks.get(one.stack)) is not None]
    if stacks and all(copy.name in stack.external_volumes for stack in stacks):
        elsewhere = f"stop the service and run `stackd volume release {copy_arguments(view, copy)} --to NODE`"
        yield ProblemView(
            level=KNOW,
            kind="warning",
            code="volume.external_empty",
            subject=copy.name,
            stack=stacks[0].name,
            what=f"the external volume {copy.name} was created empty on {copy.hostname}",
            why="that node had no volume of this name",
            next=f"correct the name; if another node has it, {elsewhere}; or keep the new one: {_confirmation(view, copy)}",
        )


def _unrestorable(view: View, copy: Volume) -> Iterator[ProblemView]:
    """Yield a warning for each service whose `when_lost: restore` can't act because of a host folder or anonymous volume."""
    if is_folder(copy.name):
        why = "is never restored automatically"
        then = "use a named volume in its place, or set `x-stackd.volumes.host_folders: synced` if every node has it"
    elif copy.target and not (copy.backup and copy.backup.at):
        why, then = "has no backup yet", f"run `stackd volume backup {copy_arguments(view, copy)}`"
    else:
        return
    names = {one.service for one in users_of(view, copy, pinned=True)}
    for service in filter(None, map(view.service_named, sorted(names))):
        if service.settings.when_lost is WhenLost.RESTORE:
            yield ProblemView(
                level=KNOW,
                kind="warning",
                subject=service.name,
                stack=service.stack,
                what=f"{service.name} would wait for {copy.hostname} despite `when_lost: restore`",
                why=f"its {describe_data(copy)} {why}",
                next=then,
            )


def _confirmation(view: View, copy: Volume) -> str:
    return f"`stackd volume release {copy_arguments(view, copy)} --to {node_argument(view, copy.node_id)}`"

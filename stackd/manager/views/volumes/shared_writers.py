"""Warnings about directories that several tasks write to (design/volumes). Read-only.

Different services usually mean to share their files, so that is a lasting problem only if a database is among them.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from stackd.api.views import KNOW, ProblemView, WarningView
from stackd.base.ids import NodeId
from stackd.engine.slots.replacement_order import replacement_order
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.view import View
from stackd.engine.state.volumes.disposable import disposable_targets
from stackd.engine.state.volumes.persistent_volumes import is_folder, writable_mounts
from stackd.engine.state.volumes.written_directories import SHARING_HINT, Directory, written_directories
from stackd.manager.core.lookup import node_name
from stackd.spec.stack import TaskSpec
from stackd.spec.volumes.mount_targets import holds_database, is_database_directory
from stackd.spec.volumes.shared_mounts import is_shareable

WRITERS_SHOWN = 4

_ANY_NODE = NodeId("")


class _Writer(NamedTuple):
    name: str
    service: str
    stack: str
    is_database: bool


def shared_directory_problems(view: View) -> Iterator[ProblemView]:
    """Yield one warning for each stack and directory whose writers endanger each other."""
    writers: defaultdict[Directory, set[_Writer]] = defaultdict(set)
    for writes in view.memoized(_service_writes, {service.id: (service,) for service in view.services.values()}).values():
        for directory, writer in writes:
            writers[directory].add(writer)
    problems = {}
    for directory in sorted(writers):
        rivals = _rivals(writers[directory])
        for stack in sorted({writer.stack for writer in rivals}):
            problems[stack, str(directory)] = _problem(view, stack, directory, rivals)
    yield from problems.values()


def planned_sharing_warnings(before: View, after: View, stacks: Collection[str]) -> Iterator[WarningView]:
    """Yield the lasting warnings of the deployed `stacks`, and mention the databases that they begin to share."""
    if not stacks:
        return
    lasting = [problem for problem in shared_directory_problems(after) if problem.stack in stacks]
    yield from (WarningView(message=f"{problem.what}: {problem.why}", hint=problem.next) for problem in lasting)
    deployed = (service for stack in stacks for service in after.services_of_stack(stack))
    added: set[Directory] = set()
    for service in deployed:
        added |= _mounted_directories(after, service).keys() - _mounted_directories(before, before.services.get(service.id))
    reported = {problem.subject for problem in lasting}
    yield from _newly_shared(after, stacks, {directory for directory in added if directory.name not in reported})


def _newly_shared(view: View, stacks: Collection[str], directories: set[Directory]) -> Iterator[WarningView]:
    """Yield a warning for each set of services that mount one database's directory. Their tasks may not exist yet."""
    if not directories:
        return
    users: defaultdict[Directory, list[Service]] = defaultdict(list)
    databases = set()
    for service in view.services.values():
        for directory, is_database in _mounted_directories(view, service).items():
            if directory in directories:
                users[directory].append(service)
                if is_database:
                    databases.add(directory)
    shared: defaultdict[str, list[str]] = defaultdict(list)
    for directory in sorted(databases):
        if len(users[directory]) < 2:
            continue
        own = sorted(service.name for service in users[directory] if service.stack in stacks)
        names = _list_names(own, len(users[directory]), "a service of another stack")
        shared[names].append(f"the host path {directory.name}" if is_folder(directory.name) else f"the {directory}")
    for names, subjects in shared.items():
        yield WarningView(
            message=f"{names} can each write to {', '.join(subjects)}, which has a database's files",
            hint="mount it with `:ro` where a service only reads",
        )


def _mounted_directories(view: View, service: Service | None) -> dict[Directory, bool]:
    """Return what the submitted version of a service may write to, on any node, except for logs, caches and shared mounts.

    The value is True for a database's files.
    """
    if service is None or service.removing:
        return {}
    service = service.submitted
    row = view.specs.get(service.spec)
    if row is None or not _is_writer(service, row.spec):
        return {}
    disposable = disposable_targets(view, service, row.spec)
    written = written_directories(service, row.spec, _ANY_NODE)
    return {
        directory: holds_database(row.spec.container, mount.target)
        for directory, mount in written
        if mount.target not in disposable and not is_shareable(service.settings, row.spec.container, mount.target)
    }


def _rivals(writers: set[_Writer]) -> set[_Writer]:
    """Return the writers of a directory that endanger each other: all at a database, and otherwise those of one service."""
    per_service = Counter(service for service, _ in {(writer.service, writer.name) for writer in writers})
    if len(per_service) > 1 and any(writer.is_database for writer in writers):
        return writers
    return {writer for writer in writers if per_service[writer.service] > 1}


def _problem(view: View, stack: str, directory: Directory, rivals: set[_Writer]) -> ProblemView:
    own = sorted({writer.name for writer in rivals if writer.stack == stack})
    names = _list_names(own, len({writer.name for writer in rivals}), "a task of another stack")
    where = f" on {node_name(view, directory.node_id)}" if directory.node_id else ""
    return ProblemView(
        level=KNOW,
        kind="warning",
        code="volume.shared",
        subject=directory.name,
        stack=stack,
        what=f"{names} share the writable {directory}{where}",
        why="two writers can corrupt each other's files",
        next=f"leave it to one task at a time, and let the others mount it read-only; {SHARING_HINT}",
    )


def _list_names(own: Sequence[str], total: int, foreign: str) -> str:
    """List at least two writers. Those of other stacks are only called `foreign`, because the reader may not see them."""
    names = list(own[:WRITERS_SHOWN])
    if len(own) > WRITERS_SHOWN:
        names.append("others")
    if len(own) < total:
        names.append(foreign)
    return f"{', '.join(names[:-1])} and {names[-1]}"


def _is_writer(service: Service, spec: TaskSpec) -> bool:
    """Return True if a service has a writable mount, unless it is a job or is declared as `shared`."""
    return bool(writable_mounts(spec)) and not service.iteration and not service.settings.shares_data


def _service_writes(view: View, service: Service) -> list[tuple[Directory, _Writer]]:
    row = view.specs.get(service.spec)
    if row is None or not _is_writer(service, row.spec):
        return []
    return [write for task in view.each_task_of_service(service.id) for write in _task_writes(view, service, task)]


def _task_writes(view: View, service: Service, task: Task) -> Iterator[tuple[Directory, _Writer]]:
    """Yield each directory in which a live task has data, with the task and any successor that would overlap with it."""
    row = view.specs.get(task.spec)
    if row is None or not (task.node_id and is_live(task)) or is_terminal(view.status_of(task.id).state):
        return
    replica = f"{service.name}.{task.slot or node_name(view, task.node_id)}"
    names = [f"the canary of {replica}" if task.is_canary else replica]
    if replacement_order(view, service, row.spec).starts_first:
        names.append(f"the start-first successor of {replica}")
    disposable = disposable_targets(view, service, row.spec, task.slot)
    for directory, target in _task_directories(view, service, task, row.spec):
        if target not in disposable and not is_shareable(service.settings, row.spec.container, target):
            is_database = holds_database(row.spec.container, target)
            yield from ((directory, _Writer(name, service.name, service.stack, is_database)) for name in names)


def _task_directories(view: View, service: Service, task: Task, spec: TaskSpec) -> Iterator[tuple[Directory, str]]:
    """Yield what a task writes to and might share, with its path in the container."""
    status = view.status_of(task.id)
    reported = {mount.target for mount in status.data}
    has_reported = task.slot and status.state is TaskState.RUNNING
    for directory, mount in written_directories(service, spec, task.node_id):
        if is_folder(directory.name) and mount.target not in reported:
            if not holds_database(spec.container, mount.target):
                continue  # it may be a file
            if has_reported and is_database_directory(spec.container, mount.target):
                directory = directory._replace(node_id=_ANY_NODE)  # it is on a file server
        yield directory, mount.target
    if replacement_order(view, service, spec).starts_first and spec.lifecycle and not service.settings.unless_data:
        anonymous = [kept for kept in status.data if not is_folder(kept.name)]
        if not any(is_database_directory(spec.container, kept.target) for kept in anonymous):  # that makes it stop first
            yield from ((Directory(kept.name, "", task.node_id), kept.target) for kept in anonymous)

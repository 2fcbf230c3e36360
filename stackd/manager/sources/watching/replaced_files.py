"""Restarts the services of a watched directory when a file that they mount is replaced, as by `sed -i` and many editors.

A bind mount stays with the old file. An edit in place reaches the task by itself, and restarts nothing. The files' inodes are
kept on the disk of the directory's manager, so a file that was saved during a restart or an election is noticed too.
"""

from __future__ import annotations

import asyncio
import os
import stat
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Set
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from stackd.base.errors import Problem, StackdError
from stackd.base.time import Instant
from stackd.engine.admit.inputs import Applied, ForceUpdate
from stackd.engine.slots.releases.port_waits import find_port_wait
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.state.model import Service
from stackd.engine.state.task_state import has_process
from stackd.engine.state.values import Principal, PrincipalKind
from stackd.gitops.settings.windows import next_opening
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.core.interfaces import OffLoop
from stackd.manager.core.writer import Writer
from stackd.spec.stack import MountType, TaskSpec
from stackd.util.files import write_atomic


class _File(NamedTuple):
    """A mounted file. `replaced_at` is the cluster time at which it was last found to have another inode, or 0."""

    inode: int
    replaced_at: Instant


class InodeRecord:
    """The file `record`, which has the inodes of a directory's mounted files on this host."""

    def __init__(self, record: Path, off_loop: OffLoop = asyncio.to_thread) -> None:
        self._record = record
        self._off_loop = off_loop

    async def find_replaced(self, paths: Set[str], now: Instant) -> dict[str, Instant]:
        """Return when each of `paths` was last found replaced, or 0, and forget all other files."""
        return await self._off_loop(self._update, paths, now)

    def _update(self, paths: Set[str], now: Instant) -> dict[str, Instant]:
        known: dict[str, _File] = {}
        with suppress(OSError, msgspec.DecodeError):  # without a record, the tasks are taken to have today's files
            known = msgspec.json.decode(self._record.read_bytes(), type=dict[str, _File])
        files = {path: file for path, file in known.items() if path in paths}
        for path, inode in _inodes(paths).items():
            if path not in files:
                files[path] = _File(inode, Instant(0))
            elif files[path].inode != inode:
                files[path] = _File(inode, now)
        if files != known:
            self._save(files)
        return {path: file.replaced_at for path, file in files.items()}

    def _save(self, files: dict[str, _File]) -> None:
        try:
            self._record.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_atomic(self._record, msgspec.json.encode(files), durable=True)
        except OSError as error:
            raise StackdError("source.failed", f"cannot record the mounted files in {self._record}: {error}") from error


FindReplaced = Callable[[Set[str], Instant], Awaitable[Mapping[str, Instant]]]
"""Calls `InodeRecord.find_replaced` on the manager that has the directory."""


class ReplacedFiles:
    """Follows the files in `root` that the services of `source` mount."""

    def __init__(self, writer: Writer, source: str, root: Path, find_replaced: FindReplaced) -> None:
        self._writer = writer
        self._source = source
        self._root = os.path.abspath(root)
        self._find_replaced = find_replaced
        self._replaced_at: Mapping[str, Instant] = {}

    async def scan(self, snapshot: SourceSnapshot) -> None:
        """Notice the replaced files. Call it before a deployment, whose new tasks get them anyway."""
        wanted = (service.task for stack in snapshot.stacks for service in stack.spec.services)
        deployed = (spec_of(self._writer.view, service.spec) for service in self._services())
        paths = {path for spec in (*wanted, *deployed) for path in self._paths(spec)}
        if paths or self._replaced_at:
            self._replaced_at = await self._find_replaced(paths, self._writer.deadline_time())

    async def refresh(self, snapshot: SourceSnapshot, now: Instant) -> list[Problem]:
        """Restart the services that still have a replaced file, and return a warning for each that must wait."""
        warnings = []
        for service, path in list(self._outdated()):
            restart = ForceUpdate(
                name=service.name, principal=Principal(kind=PrincipalKind.SOURCE, name=self._source), version=service.version
            )
            if not (
                self._may_restart(service, path, snapshot, now) and isinstance(await self._writer.submit(restart), Applied)
            ):
                message = f"{service.name} still has the earlier {os.path.relpath(path, self._root)}, which was replaced"
                hint = f"run `stackd restart {service.name}`"
                warnings.append(Problem("source.file.replaced", message, hint=hint, severity="warning"))
        return warnings

    def _outdated(self) -> Iterator[tuple[Service, str]]:
        """Yield each service that has a task from before one of its files was replaced, and no update that will replace it."""
        view = self._writer.view
        for service in self._services():
            known = (path for path in self._paths(spec_of(view, service.spec)) if path in self._replaced_at)
            at, path = max(((self._replaced_at[path], path) for path in known), default=(0, ""))
            earlier = (task for task in (view.tasks_of_service(service.id) if at else ()) if task.created_at < at)
            started = [task for task in earlier if is_live(task) and has_process(view.status_of(task.id).state)]
            if any(task.spec == service.spec or active_rollout(view, service) is None for task in started):
                yield service, path

    def _may_restart(self, service: Service, path: str, snapshot: SourceSnapshot, now: Instant) -> bool:
        """Return False if the new file has already failed an update, or if changes to the stack have to wait."""
        view = self._writer.view
        rollout, source, stack = view.rollouts.get(service.id), view.sources.get(self._source), view.stacks.get(service.stack)
        is_queued = service.next is not None and not find_port_wait(view, service)  # the new file may open that port
        if stack is None or is_queued or (rollout and rollout.started_at >= self._replaced_at[path]):
            return False
        if snapshot.problems or (source and (source.suspension or source.hold or source.needs_approval)):
            return False
        rules = snapshot.settings.rules_for(stack.name, stack.owner.file)
        return not rules.needs_approval and next_opening(rules.windows, now) == now

    def _services(self) -> list[Service]:
        view = self._writer.view
        stacks = (one.name for one in view.stacks.values() if one.owner.source == self._source)
        services = (one for stack in stacks for one in view.services_of_stack(stack))
        return [one for one in services if one.spec in view.specs and not (one.iteration or one.removing or one.frozen)]

    def _paths(self, spec: TaskSpec) -> list[str]:
        sources = (one.source for one in spec.container.mounts if one.type is MountType.BIND)
        return [path for path in sources if path.startswith(os.path.join(self._root, ""))]


def _inodes(paths: Iterable[str]) -> dict[str, int]:
    """Return the inode of each path that is a regular file now."""
    found = {}
    for path in paths:
        with suppress(OSError, ValueError):
            if stat.S_ISREG((result := os.stat(path)).st_mode):
                found[path] = result.st_ino
    return found

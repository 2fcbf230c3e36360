"""Carries out one copy, all or nothing. It blocks, and raises OSError.

The files are staged on the mount's file system and synced. The mark that names the source task then commits the copy: from
there on, only renames are left. If they are interrupted, they are finished before any task starts on the mount.
"""

from __future__ import annotations

import errno
import logging
import os
import posixpath
import shutil
import stat
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import PurePosixPath
from typing import NamedTuple

from msgspec.structs import replace

from stackd.agent.executor.storage import Overlay
from stackd.agent.volume_copy.contents import WORK_PREFIX, Source, read_databases, read_mount, read_source
from stackd.agent.volume_copy.directories import Directory, set_owner
from stackd.agent.volume_copy.marks import CopyMark, CopyMarks, Step
from stackd.agent.volume_copy.plan import Database, Files, Plan, plan_copy, stamp, stamps, written_databases
from stackd.agent.volume_copy.routes import Route
from stackd.base.ids import TaskId
from stackd.base.time import SECOND, Instant
from stackd.engine.state.values.disks import NEARLY_FULL_PERCENT

log = logging.getLogger(__name__)

SMALL_COPY_BYTES = 16 << 20
"""A copy that is tried on any disk, because it changes little."""


class Order(NamedTuple):
    """The request for a copy. `mark` is the one that it gets if it is the first, and names its source and its receiver."""

    route: Route
    overlay: Overlay
    mark: CopyMark
    prepared_at: Instant = Instant(0)
    """The time at which the receiver was prepared, if that has created the volume."""


class ConflictError(Exception):
    """The container and the mount both have data in a database. `files` are the mount's."""

    def __init__(self, database: Database, files: Sequence[str]) -> None:
        super().__init__(database.path)
        self.database = database
        self.files = files


class NoRoomError(OSError):
    pass


def copy_once(order: Order, marks: CopyMarks, check: Callable[[], None]) -> None:
    """Give a mount the data of a container, unless it has got it. `check` may raise to cancel. Raises ConflictError too."""
    wanted = order.mark
    finish_interrupted(wanted.key, marks)
    earlier = marks.get(wanted.key) or replace(wanted, source=TaskId(""))
    if earlier.source == wanted.source and earlier.has_served:
        marks.put(replace(earlier, receiver=wanted.receiver, is_untouched=False))
        return
    with _opened(order) as opened:
        if opened is None:
            return
        source, root = opened
        mark, plan = _plan(order, earlier, source, root)
        if plan is not None:
            mark = _stage_and_commit(order, marks, mark, _Work(source, root, plan), check)
        databases = _databases_of(mark)
        written = written_databases(databases, read_databases(root, databases), mark.placed | mark.replaceable)
        marks.put(replace(mark, receiver=wanted.receiver, is_untouched=not written))


def check_copy(order: Order, marks: CopyMarks) -> None:
    """Raise ConflictError or NoRoomError if a copy would, and change nothing. The container may still run."""
    earlier = marks.get(order.mark.key) or replace(order.mark, source=TaskId(""))
    if earlier.step is Step.SETTLED:
        with _opened(order) as opened:
            if opened is not None:
                _plan(order, earlier, *opened)


@contextmanager
def _opened(order: Order) -> Iterator[tuple[Source, Directory] | None]:
    """Yield the files to copy and the mount, or None if the container doesn't have the folder."""
    with Directory.at(order.overlay.upper) as upper, Directory.at(order.mark.root) as root:
        origin = posixpath.relpath(order.route.origin, order.overlay.target)
        if upper.find(origin) is None:
            yield None
            return
        with upper.below(origin) as directory:
            yield read_source(directory, order.route), root


def _plan(order: Order, earlier: CopyMark, source: Source, root: Directory) -> tuple[CopyMark, Plan | None]:
    """Return the mark to go on with, and a plan that can be carried out, or None if the mount has got this copy."""
    wanted = order.mark
    present, databases = read_mount(root, source, is_repeated=bool(earlier.placed))
    seeded = stamps({path: found for path, found in present.items() if _is_seeded(order, path, found, databases)})
    mark = replace(earlier, root=wanted.root, workspace=wanted.workspace, replaceable=earlier.replaceable | seeded)
    is_blank = stamps(present) <= seeded - mark.placed  # somebody may have deleted the volume
    if earlier.source == wanted.source and not is_blank:
        return mark, None
    plan = plan_copy(source.files, present, databases, mark)
    if plan.conflicts:
        raise ConflictError(plan.conflicts[0], list(plan.conflicts[0].files_among(present)))
    _check_room(source, plan, wanted.workspace)
    return mark, plan


class _Work(NamedTuple):
    source: Source
    root: Directory
    plan: Plan


def _stage_and_commit(order: Order, marks: CopyMarks, earlier: CopyMark, work: _Work, check: Callable[[], None]) -> CopyMark:
    source, root, plan = work
    earlier = marks.put(replace(earlier, step=Step.STAGING))
    try:
        staged = _stage(earlier, work, check)
        present, databases = read_mount(root, source, is_repeated=bool(earlier.placed))
        if plan_copy(source.files, present, databases, earlier) != plan:
            raise OSError(errno.EBUSY, "another program has changed the mount's files during the copy")
        check()
    except Exception:
        with suppress(OSError):  # the next start tries again
            finish_interrupted(earlier.key, marks)
        raise
    unchanged = stamps({path: found for path, found in present.items() if path in source.files and path not in staged})
    committed = replace(
        earlier,
        step=Step.CLEARING,
        source=order.mark.source,
        layer=order.mark.layer,
        taken=stamps(source.files),
        placed=stamps(staged) | (unchanged & (earlier.placed | stamps(source.files))),
        leaving=tuple(map(os.fsencode, plan.moved_aside)),
        aside=f"{WORK_PREFIX}replaced-{time.strftime('%Y%m%d-%H%M%S', time.gmtime())}-{order.mark.receiver[:6]}",
        databases=tuple((os.fsencode(database.path), database.is_directory) for database in source.databases),
        has_served=False,
    )
    return _finish(marks.put(committed), marks)


def _stage(mark: CopyMark, work: _Work, check: Callable[[], None]) -> Files:
    """Copy the files beside their places, durably, and return them as they are there."""
    source, root, plan = work
    origin = os.fstat(source.directory.descriptor)
    prefix = PurePosixPath(source.route.prefix)
    parents = {str(path): origin for path in (*reversed(prefix.parents), prefix) if path.name}
    _remove_staged(mark)
    with Directory.at(mark.workspace) as workspace, workspace.below(_staging(mark), make=True) as staging:
        for path in plan.brought:
            with staging.below(posixpath.dirname(path), make=True):
                source.directory.copy_file(source.original(path), staging, path, check)
        for path, found in reversed({**parents, **source.folders}.items()):
            with staging.below(path, make=True) as folder:
                set_owner(folder.descriptor, found, stat.S_IMODE(found.st_mode) | stat.S_IRWXU)
        _give_root_to_program(source, root, origin)
        staging.sync()
        return {path: found for path, found in staging.walk("", lambda _: True) if not stat.S_ISDIR(found.st_mode)}


def _give_root_to_program(source: Source, root: Directory, origin: os.stat_result) -> None:
    """Let the program create files in a mount that has none, as it could in its folder. A new mount belongs to root."""
    if source.route.prefix or any(name != "lost+found" and not name.startswith(WORK_PREFIX) for name in root.names()):
        return
    if not source.route.takes_only_databases:
        set_owner(root.descriptor, origin, stat.S_IMODE(origin.st_mode) | stat.S_IRWXU)
    elif source.files:
        set_owner(root.descriptor, next(iter(source.files.values())), stat.S_IMODE(os.fstat(root.descriptor).st_mode))


def finish_interrupted(key: str, marks: CopyMarks) -> None:
    """Discard a copy that wasn't committed, and finish one that was."""
    mark = marks.get(key)
    if mark is None or mark.step is Step.SETTLED:
        return
    if mark.step is Step.STAGING:
        _remove_staged(mark)
        marks.put(replace(mark, step=Step.SETTLED))
    elif os.path.lexists(posixpath.join(mark.workspace, _staging(mark))):
        _finish(mark, marks)
    else:  # somebody has deleted the volume
        marks.put(replace(mark, step=Step.SETTLED, source=TaskId(""), leaving=()))


def _finish(mark: CopyMark, marks: CopyMarks) -> CopyMark:
    with Directory.at(mark.root) as root, Directory.at(mark.workspace) as workspace:
        if mark.step is Step.CLEARING:
            for path in map(os.fsdecode, mark.leaving):
                if root.find(path) is not None:
                    with workspace.below(mark.aside, make=True) as aside:
                        _move_to_free_place(path, root, aside)
            if mark.leaving:
                root.sync()
                log.warning("moved files aside for a newer copy: from=%s to=%s/%s", mark.root, mark.workspace, mark.aside)
            mark = marks.put(replace(mark, step=Step.PLACING, leaving=()))
        with workspace.below(_staging(mark)) as staging:
            _place(staging, root, "")
        root.sync()
    mark = marks.put(replace(mark, step=Step.SETTLED))
    _remove_staged(mark)
    log.info("copied a container's data into its new mount: folder=%s to=%s source=%s", mark.folder, mark.root, mark.source)
    return mark


def _place(staging: Directory, root: Directory, folder: str) -> None:
    """Move the staged files into the mount. A log goes before its database, in case another service is looking."""
    with staging.below(folder) as opened:
        names = sorted(opened.names(), reverse=True)
    for name in names:
        path = posixpath.join(folder, name)
        if _is_directory(staging.find(path)) and _is_directory(root.find(path)):
            _place(staging, root, path)
        else:
            _move_to_free_place(path, staging, root)


def _move_to_free_place(path: str, origin: Directory, target: Directory) -> None:
    if target.find(path) is not None:
        raise OSError(errno.EEXIST, "a file has appeared in the mount during the copy, and must be moved away", path)
    origin.move(path, target)


def _is_directory(found: os.stat_result | None) -> bool:
    return found is not None and stat.S_ISDIR(found.st_mode)


def _staging(mark: CopyMark) -> str:
    return f"{WORK_PREFIX}arriving-{mark.key}"


def _remove_staged(mark: CopyMark) -> None:
    with suppress(FileNotFoundError), Directory.at(mark.workspace) as workspace:
        shutil.rmtree(_staging(mark), dir_fd=workspace.descriptor)


def note_start(key: str, marks: CopyMarks, ended_at: Instant, *, is_serving: bool) -> None:
    """Note the end of the receiver's start. What it has written until then, such as a migration, is no data of its own."""
    mark = marks.get(key)
    if mark is None or mark.step is not Step.SETTLED:
        return
    replaceable = mark.replaceable
    if mark.is_untouched:
        with suppress(FileNotFoundError), Directory.at(mark.root) as root:
            present = read_databases(root, _databases_of(mark))
            replaceable |= stamps({path: found for path, found in present.items() if found.st_mtime_ns < ended_at})
    marks.put(replace(mark, receiver=TaskId(""), replaceable=replaceable, has_served=mark.has_served or is_serving))


def _databases_of(mark: CopyMark) -> list[Database]:
    return [Database(os.fsdecode(path), is_directory) for path, is_directory in mark.databases]


def _is_seeded(order: Order, path: str, found: os.stat_result, databases: Sequence[Database]) -> bool:
    """Return True if a volume has got a file from the image or from git. A copy from an image keeps its time."""
    if order.prepared_at and order.route.mount.content:
        return found.st_mtime_ns < order.prepared_at
    if order.prepared_at and found.st_mtime_ns < min(found.st_ctime_ns - SECOND, order.prepared_at):
        return True
    inside = posixpath.relpath(posixpath.join(order.route.mount.target, path), order.overlay.target)
    for lower in order.overlay.lowers if any(database.files_among({path: found}) for database in databases) else ():
        with suppress(OSError), Directory.at(lower) as image:
            if (original := image.find(inside)) is not None:
                return stamp(path, original) == stamp(path, found)
    return False


def _check_room(source: Source, plan: Plan, workspace: str) -> None:
    """Refuse a copy that doesn't fit, or would fill the container's disk so far that the node deletes the original."""
    size = sum(source.files[path].st_size for path in plan.brought)
    disk = shutil.disk_usage(workspace)
    room = disk.free
    if os.stat(workspace).st_dev == os.fstat(source.directory.descriptor).st_dev:
        room = (disk.used + disk.free) * NEARLY_FULL_PERCENT // 100 - disk.used
    if size > max(room, SMALL_COPY_BYTES):
        raise NoRoomError(f"the disk of {workspace} has no room for another {size >> 20} MiB")
